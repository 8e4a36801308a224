//! Sends the same random requests to upstream etcd and to quoin, and compares responses, errors and
//! revisions. It also periodically compares the hash of the whole history, and the events of
//! watchers that start at random revisions.
//!
//! `DIFFERENTIAL_REQUESTS` sets the number of requests.

use std::collections::{BTreeMap, VecDeque};
use std::path::Path;
use std::time::{Duration, Instant};

use quoin_api::etcdserverpb::{HashKvRequest, WatchCreateRequest};
use quoin_tests::cluster::Member;
use quoin_tests::compare::{Reply, Request, Session, Verdict, judge};
use quoin_tests::generate::Generator;
use quoin_tests::load::runtime;
use quoin_tests::programs::{self, Version};
use quoin_tests::rng::Rng;
use quoin_tests::rpc;
use quoin_tests::server::Server;
use quoin_tests::temp_dir::TempDir;
use quoin_tests::watch_recorder::{self, Watching};

/// Number of requests between hash comparisons.
const HASH_INTERVAL: u64 = 1_000;
/// Number of watchers, starting at the current or a past revision, opened in each hash interval.
const WATCHERS: usize = 8;
/// Number of additional watchers that start at a future revision.
const WATCHERS_AHEAD: i64 = 2;
/// Number of preceding requests to include in a mismatch report.
const SHOWN: usize = 5;
/// The oldest tested etcd version that sends a progress notification only when all watchers are
/// current.
const PROGRESS_IN_ORDER: Version = Version { major: 3, minor: 5 };
/// Time for an older etcd to sync its watchers, which it does every 100 ms. A compaction would
/// cancel a lagging watcher, even one without pending events.
const WATCH_SYNC_DELAY: Duration = Duration::from_millis(500);

/// Time for etcd to commit a change to its backend, which it does every 100 ms.
const BACKEND_COMMIT_DELAY: Duration = Duration::from_millis(500);

#[test]
fn random_requests_match_etcd() {
    compare_with(&programs::reference_etcd());
}

/// A regression in etcd makes the two releases differ, so one of these tests needs an entry in
/// `KNOWN`. quoin keeps the older behavior.
#[test]
fn random_requests_match_etcd_3_6() {
    compare_with(&programs::etcd_3_6());
}

/// Both servers use the same name and advertised peer URL, so that even the cluster and member IDs
/// in the headers are equal.
fn compare_with(reference: &Path) {
    let requests = programs::repetitions("DIFFERENTIAL_REQUESTS", 5_000, 5_000) as u64;
    let seed = Rng::seed_of_run("differential");
    let version = programs::etcd_version(reference);
    let dir = TempDir::new("differential");
    let member = Member::single_member(dir.path(), "twin");
    let (_reference, reference) = start(reference, &member, &dir, "reference", &[]);
    // Checkpoint often and keep no checkpointed values in memory, so that reads come from the
    // files.
    let files = ["--snapshot-count=100", "--memory-budget-bytes=0"];
    let subject = programs::subject_etcd();
    let (mut process, subject) = start(&subject, &member, &dir, "subject", &files);
    let runtime = runtime();
    let started = Instant::now();
    let mut run = runtime.block_on(async {
        let reference = connect(&reference);
        let subject = connect(&subject);
        Run::new(seed, version, reference, subject)
    });
    let outcome = runtime.block_on(run.requests(requests));
    println!("{requests} requests in {:.1} s", started.elapsed().as_secs_f64());
    println!("{} events delivered to watchers", run.events);
    for (text, count) in &run.refused {
        println!("{count} refused: {text}");
    }
    for (reason, count) in &run.explained {
        println!("{count} responses differ as expected: {reason}");
    }
    if let Err(difference) = outcome {
        let ended = process.try_exit();
        panic!("QUOIN_SEED={seed}\n{difference}\nsubject exit status: {ended:?}");
    }
    let refused: u64 = run.refused.values().sum();
    assert!(refused < requests / 2, "too many requests were rejected");
    assert!(run.events > 0 || requests < HASH_INTERVAL, "no watcher received an event");
}

fn start(
    program: &Path,
    twin: &Member,
    dir: &TempDir,
    role: &str,
    args: &[&str],
) -> (Server, String) {
    let home = dir.join(role);
    let member = twin.twin(&home);
    (member.launch(program, &home).args(args).start(), member.client_url)
}

fn connect(url: &str) -> Session {
    let channel = rpc::channel(url, Duration::from_secs(30));
    Session::new(url, channel)
}

struct Run {
    generator: Generator,
    version: Version,
    reference: Session,
    subject: Session,
    explained: BTreeMap<&'static str, u64>,
    refused: BTreeMap<String, u64>,
    recent: VecDeque<String>,
    /// Number of events delivered to watchers.
    events: usize,
}

/// Identical watchers on both servers.
struct Watchers {
    reference: Watching,
    subject: Watching,
}

impl Watchers {
    async fn create(&mut self, request: WatchCreateRequest) -> Result<(), String> {
        let shown = format!("{request:?}");
        let both =
            tokio::join!(self.reference.create(request.clone()), self.subject.create(request));
        both.0.map_err(|text| format!("reference: {text}: {shown}"))?;
        both.1.map_err(|text| format!("subject: {text}: {shown}"))
    }

    async fn catch_up(mut self, compacted: bool) -> Result<Self, String> {
        let both = tokio::join!(self.reference.catch_up(), self.subject.catch_up());
        both.0.map_err(|text| format!("reference: {text}"))?;
        both.1.map_err(|text| format!("subject: {text}"))?;
        self.reference.wait_for(self.subject.received()).await?;
        self.subject.wait_for(self.reference.received()).await?;
        watch_recorder::compare(self.reference.records(), self.subject.records(), compacted)?;
        Ok(self)
    }

    fn count(&self) -> usize {
        self.subject.count()
    }
}

impl Run {
    fn new(seed: u64, version: Version, reference: Session, subject: Session) -> Self {
        Self {
            generator: Generator::new(seed, version),
            version,
            reference,
            subject,
            explained: BTreeMap::new(),
            refused: BTreeMap::new(),
            recent: VecDeque::new(),
            events: 0,
        }
    }

    async fn requests(&mut self, count: u64) -> Result<(), String> {
        let mut watchers: Option<Watchers> = None;
        for number in 1..=count {
            if number % HASH_INTERVAL == HASH_INTERVAL / 2 {
                let opened = self.open_watchers().await;
                let opened = opened.map_err(|text| format!("watchers at {number}: {text}"))?;
                watchers = Some(opened);
            }
            let request = self.generator.request();
            self.one(&request).await.map_err(|text| format!("request {number}: {text}"))?;
            if number % HASH_INTERVAL == 0 || number == count {
                let request = Request::HashKv(HashKvRequest { revision: 0 });
                self.one(&request).await.map_err(|text| format!("after {number}: {text}"))?;
                if let Some(watchers) = watchers.take() {
                    let events = watchers.catch_up(true).await;
                    self.events +=
                        events.map_err(|text| format!("watchers until {number}: {text}"))?.count();
                }
            }
        }
        Ok(())
    }

    /// Opens watchers on both servers, waits until they are current, and compares their events.
    async fn open_watchers(&mut self) -> Result<Watchers, String> {
        let first = self.generator.watch();
        let reference = Watching::open(self.reference.streams.clone(), first.clone()).await?;
        let subject = Watching::open(self.subject.streams.clone(), first).await?;
        let mut watchers = Watchers { reference, subject };
        for _ in 1..WATCHERS {
            watchers.create(self.generator.watch()).await?;
        }
        let mut watchers = watchers.catch_up(false).await?;
        if self.version < PROGRESS_IN_ORDER {
            tokio::time::sleep(WATCH_SYNC_DELAY).await;
        }
        for ahead in 1..=WATCHERS_AHEAD {
            let start_revision = self.generator.revision() + 3 * ahead;
            let request = WatchCreateRequest { start_revision, ..self.generator.watch() };
            watchers.create(request).await?;
        }
        Ok(watchers)
    }

    async fn one(&mut self, request: &Request) -> Result<(), String> {
        let calls = tokio::join!(self.reference.call(request), self.subject.call(request));
        let (mut reference, mut subject) = calls;
        // Retry a hash mismatch: until etcd commits a compaction, its hash includes the removed
        // revisions if no remaining key makes it skip them.
        if matches!(request, Request::HashKv(_)) && reference != subject {
            tokio::time::sleep(BACKEND_COMMIT_DELAY).await;
            (reference, subject) =
                tokio::join!(self.reference.call(request), self.subject.call(request));
        }
        let line: String = format!("{request:?} -> {reference:?}").chars().take(2000).collect();
        match judge(self.version, request, &reference, &subject) {
            Verdict::Equal => {}
            Verdict::Explained(known) => *self.explained.entry(known.reason).or_default() += 1,
            Verdict::Different => {
                let recent = Vec::from(std::mem::take(&mut self.recent)).join("\n");
                return Err(format!(
                    "the responses differ\nbefore:\n{recent}\nrequest: {request:?}\n\
                     reference: {reference:?}\nsubject:   {subject:?}"
                ));
            }
        }
        if let Reply::Error(_, text) = &reference {
            *self.refused.entry(text.clone()).or_default() += 1;
        }
        self.generator.learn(request, &reference);
        self.recent.push_back(line);
        if self.recent.len() > SHOWN {
            self.recent.pop_front();
        }
        Ok(())
    }
}
