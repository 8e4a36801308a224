//! Checks that writes resume without an election timeout when the leader is killed, receives
//! SIGTERM, or has a hung disk.
//!
//! The followers have the longest election timeout that a member accepts, so only the fast path can
//! replace the leader. Each case runs twice, or 10 times with `SLOW_TESTS=1`; `HANDOVERS`
//! overrides the count. The write downtime is printed, not asserted.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use quoin_api::etcdserverpb::{PutRequest, StatusRequest};
use quoin_tests::cluster::{Cluster, leader_known_to, make_leader};
use quoin_tests::hung_disk::HungDisk;
use quoin_tests::load::runtime;
use quoin_tests::rpc::Kv;
use quoin_tests::{programs, rpc, wait};
use rustix::process::Signal;
use tokio::task::JoinHandle;

const LEADER: usize = 0;
const FOLLOWERS: [usize; 2] = [1, 2];
/// The leader's election timeout, after which it reacts to a hung disk. A busy machine must not
/// make it step down.
const LEADER_TIMEOUT_MS: &str = "3000";
const FOLLOWER_TIMEOUT_MS: &str = "50000";
/// The deadline for a handover. It expires before the followers' election timeout.
const HANDOVER_DEADLINE: Duration = Duration::from_secs(40);
/// Interval between writes, and so the resolution of a measured gap.
const PACE: Duration = Duration::from_millis(5);
/// How many writes must succeed before the test takes its next step.
const STABLE_WRITES: usize = 50;

#[derive(Clone, Copy, Debug)]
enum LeaderFailure {
    Killed,
    Terminated,
    DiskHangs,
}

impl LeaderFailure {
    /// Returns what a follower logs when it takes the fast path.
    fn evidence(self) -> &'static str {
        match self {
            Self::Killed => "refuses connections",
            Self::Terminated | Self::DiskHangs => "received MsgTimeoutNow",
        }
    }

    /// Returns how many elections the handover may take.
    fn elections_max(self) -> u64 {
        match self {
            // A split vote is retried once.
            Self::Killed => 2,
            Self::Terminated | Self::DiskHangs => 1,
        }
    }
}

#[test]
fn writes_resume_after_leader_is_killed() {
    hand_over(LeaderFailure::Killed);
}

#[test]
fn writes_resume_after_leader_is_terminated() {
    hand_over(LeaderFailure::Terminated);
}

#[test]
fn writes_resume_after_leader_disk_hangs() {
    hand_over(LeaderFailure::DiskHangs);
}

fn hand_over(failure: LeaderFailure) {
    let times = programs::repetitions("HANDOVERS", 2, 10);
    let mut cluster = Cluster::prepare(&programs::subject_etcd(), 3, "handover");
    cluster.members[LEADER].settings.push(("election-timeout", LEADER_TIMEOUT_MS.to_owned()));
    for follower in FOLLOWERS {
        let settings = &mut cluster.members[follower].settings;
        settings.push(("election-timeout", FOLLOWER_TIMEOUT_MS.to_owned()));
        settings.push(("initial-election-tick-advance", "false".to_owned()));
    }

    let mut gaps: Vec<Duration> = (0..times).map(|_| one_gap(&mut cluster, failure)).collect();

    gaps.sort_unstable();
    let at = |percent: usize| gaps[(times * percent).div_ceil(100).max(1) - 1];
    println!(
        "{failure:?}: write downtime {:?} (p50, p90, p99, max) in {times} runs",
        [50, 90, 99, 100].map(at)
    );
}

/// Injects the failure into the leader and checks the handover. Returns the longest interval in
/// which the followers acknowledged no write.
fn one_gap(cluster: &mut Cluster, failure: LeaderFailure) -> Duration {
    let runtime = runtime();
    let urls = cluster.endpoints();
    let followers = FOLLOWERS.map(|follower| urls[follower].clone());
    cluster.start_all().unwrap_or_else(|text| panic!("{text}"));
    runtime.block_on(make_leader(&urls, LEADER));
    let logged = FOLLOWERS.map(|follower| cluster.server(follower).log_text().len());
    let old_term = runtime.block_on(term(&followers[0]));

    let (gap, hung) = runtime.block_on(async {
        let pulse = Pulse::start(&followers);
        pulse.wait_until_stable().await;

        let began = Instant::now();
        let hung = inject(cluster, failure);
        let handover = wait::until_ok_async("a follower leads", async || {
            leader_known_to(&followers, 0).await.ok_or("neither does")
        });
        let handover = tokio::time::timeout(HANDOVER_DEADLINE, handover).await;
        assert!(
            handover.is_ok(),
            "{failure:?}: the fast path elected no leader\n{}",
            cluster.logs()
        );

        pulse.wait_until_stable().await;
        (pulse.longest_gap_since(began), hung)
    });

    let elections = runtime.block_on(term(&followers[0])) - old_term;
    assert!(elections <= failure.elections_max(), "{elections} elections\n{}", cluster.logs());
    let mut log = String::new();
    for (follower, logged) in FOLLOWERS.into_iter().zip(logged) {
        log += &cluster.server(follower).log_text()[logged..];
    }
    assert!(log.contains(failure.evidence()), "{log}");

    match failure {
        LeaderFailure::Killed => {}
        LeaderFailure::Terminated => {
            let ended = cluster.server(LEADER).wait_exit(wait::DEADLINE);
            assert!(ended.is_some(), "the leader did not exit\n{}", cluster.logs());
            cluster.kill(LEADER);
        }
        LeaderFailure::DiskHangs => drop(hung),
    }
    gap
}

/// Returns the hung disk, if any, which recovers when it is dropped.
fn inject(cluster: &mut Cluster, failure: LeaderFailure) -> Option<HungDisk> {
    match failure {
        LeaderFailure::Killed => cluster.kill(LEADER),
        LeaderFailure::Terminated => cluster.server(LEADER).signal(Signal::TERM),
        LeaderFailure::DiskHangs => return Some(HungDisk::hang(cluster.server(LEADER).pid())),
    }
    None
}

async fn term(url: &str) -> u64 {
    let mut member = rpc::maintenance(rpc::channel(url, wait::DEADLINE));
    member.status(StatusRequest {}).await.expect("a status").into_inner().raft_term
}

/// Background writer that sends a put every `PACE`, without waiting for earlier puts.
struct Pulse {
    /// The time of each acknowledgment.
    acknowledged: Arc<Mutex<Vec<Instant>>>,
    writer: JoinHandle<()>,
}

impl Pulse {
    fn start(urls: &[String]) -> Self {
        let members: Vec<Kv> =
            urls.iter().map(|url| rpc::kv(rpc::channel(url, wait::DEADLINE))).collect();
        let acknowledged = Arc::<Mutex<Vec<Instant>>>::default();
        let record = Arc::clone(&acknowledged);
        let writer = tokio::spawn(async move {
            for member in members.iter().cycle() {
                let (mut member, record) = (member.clone(), Arc::clone(&record));
                tokio::spawn(async move {
                    let put = PutRequest { key: "pulse".into(), ..PutRequest::default() };
                    if member.put(put).await.is_ok() {
                        record.lock().unwrap_or_else(PoisonError::into_inner).push(Instant::now());
                    }
                });
                tokio::time::sleep(PACE).await;
            }
        });
        Self { acknowledged, writer }
    }

    fn acknowledged(&self) -> Vec<Instant> {
        self.acknowledged.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Waits until `STABLE_WRITES` more writes have succeeded.
    async fn wait_until_stable(&self) {
        let before = self.acknowledged().len();
        wait::until_ok_async("writes are acknowledged", async || {
            let more = self.acknowledged().len() - before;
            if more >= STABLE_WRITES { Ok(()) } else { Err(more) }
        })
        .await;
    }

    fn longest_gap_since(&self, began: Instant) -> Duration {
        let mut times = vec![began];
        times.extend(self.acknowledged().into_iter().filter(|at| *at > began));
        times.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or_default()
    }
}

impl Drop for Pulse {
    fn drop(&mut self) {
        self.writer.abort();
    }
}
