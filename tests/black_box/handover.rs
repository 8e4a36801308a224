//! Measures write downtime when the leader is killed, receives SIGTERM, or has a hung disk.
//!
//! Each case runs 3 times, or 100 with `SLOW_TESTS=1`; `HANDOVERS` overrides the count. The tests
//! print the measured gaps. The strict bounds apply only to runs of 100 or more, which need an idle
//! machine.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use quoin_api::etcdserverpb::PutRequest;
use quoin_tests::cluster::{Cluster, leader_known_to};
use quoin_tests::hung_disk::HungDisk;
use quoin_tests::load::runtime;
use quoin_tests::rpc::Kv;
use quoin_tests::server::START_TIMEOUT;
use quoin_tests::{programs, rpc};
use rustix::process::Signal;
use tokio::task::JoinHandle;

/// etcd's default.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(1);
/// The minimum number of handovers for a meaningful 99th percentile.
const MANY: usize = 100;
/// The lenient downtime bound for short runs, which may share the machine with other work.
const BOUND_ON_A_BUSY_MACHINE: Duration = Duration::from_secs(10);
/// Interval between writes, and so the resolution of a measured gap.
const PACE: Duration = Duration::from_millis(5);
/// How long writes must succeed before the test takes its next step.
const STABLE_PERIOD: Duration = Duration::from_millis(500);
const PUT_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Clone, Copy, Debug)]
enum LeaderFailure {
    Killed,
    Terminated,
    DiskHangs,
}

impl LeaderFailure {
    /// Returns the bound on the 99th percentile of write downtime.
    fn bound(self) -> Duration {
        match self {
            Self::Killed => Duration::from_millis(150),
            Self::Terminated => Duration::from_millis(300),
            Self::DiskHangs => 3 * ELECTION_TIMEOUT,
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

fn hand_over(end: LeaderFailure) {
    let times = programs::repetitions("HANDOVERS", 3, MANY);
    let mut cluster = Cluster::start(&programs::subject_etcd(), 3, "handover");
    let mut gaps: Vec<Duration> = (0..times).map(|_| one_gap(&mut cluster, end)).collect();
    gaps.sort_unstable();
    let at = |percent: usize| gaps[(times * percent).div_ceil(100).max(1) - 1];
    println!(
        "{end:?}: write downtime {:?}, {:?}, {:?} (p50, p90, p99), max {:?} in {times} runs",
        at(50),
        at(90),
        at(99),
        at(100)
    );
    let bound = if times < MANY { BOUND_ON_A_BUSY_MACHINE } else { end.bound() };
    assert!(at(99) < bound, "{end:?}: {gaps:?}");
}

/// Injects the failure into the leader. Returns the longest interval in which the other members
/// acknowledged no write.
fn one_gap(cluster: &mut Cluster, end: LeaderFailure) -> Duration {
    let urls = cluster.endpoints();
    let runtime = runtime();
    let leader = runtime.block_on(async {
        loop {
            if let Some(leader) = leader_known_to(&urls, 0).await {
                return leader;
            }
            tokio::time::sleep(PACE).await;
        }
    });
    let others: Vec<String> = (1..3).map(|step| urls[(leader + step) % 3].clone()).collect();
    let mut hung = None;
    let gap = runtime.block_on(async {
        let pulse = Pulse::start(&others);
        pulse.wait_until_stable().await;
        let began = Instant::now();
        match end {
            LeaderFailure::Killed => cluster.kill(leader),
            LeaderFailure::Terminated => cluster.server(leader).signal(Signal::TERM),
            LeaderFailure::DiskHangs => {
                let pid = cluster.server(leader).pid();
                hung = Some(HungDisk::under(pid, Duration::from_secs(60)));
            }
        }
        loop {
            pulse.wait_until_stable().await;
            // The old leader may keep leading for a while before the failure is detected.
            if leader_known_to(&others, 0).await.is_some() {
                return pulse.longest_gap_since(began);
            }
            assert!(
                began.elapsed() < START_TIMEOUT,
                "{end:?}: no other leader\n{}",
                cluster.logs()
            );
        }
    });
    drop(hung);
    if !matches!(end, LeaderFailure::DiskHangs) {
        if matches!(end, LeaderFailure::Terminated) {
            let ended = cluster.server(leader).wait_exit(START_TIMEOUT);
            assert!(ended.is_some(), "the leader did not exit\n{}", cluster.logs());
        }
        cluster.spawn(leader);
        cluster.wait_ready(leader, START_TIMEOUT).unwrap_or_else(|text| panic!("{text}"));
    }
    gap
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
            urls.iter().map(|url| rpc::kv(rpc::channel(url, PUT_TIMEOUT))).collect();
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

    /// Waits until writes have succeeded steadily for `STABLE_PERIOD`.
    async fn wait_until_stable(&self) {
        let began = Instant::now();
        loop {
            tokio::time::sleep(STABLE_PERIOD).await;
            let recent =
                self.acknowledged().iter().filter(|at| at.elapsed() < STABLE_PERIOD).count();
            if recent > 10 {
                return;
            }
            assert!(began.elapsed() < START_TIMEOUT, "no write is acknowledged");
        }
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
