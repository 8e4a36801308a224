//! Checks that the health indicators of a cluster agree with what its clients get.
//!
//! The indicators are `etcdctl status`, `etcdctl diagnose`, the console, `/health`, `/readyz` and
//! the shipped alerts. This module reads them while it writes through each member, and `comparison`
//! has the rules. An indicator may lag behind an event, so a wrong reading is repeated.

mod alerts;
mod comparison;
mod console;
mod reading;
mod true_warnings;

use std::path::PathBuf;
use std::thread::ScopedJoinHandle;
use std::time::{Duration, Instant};

use serde_json::Value;

pub use comparison::ClusterCondition;

use self::comparison::{Mismatch, compare};
use self::console::ConsoleProcess;
use self::reading::{IndicatorReading, MachineReading, ToolReport, WriteOutcome};
use crate::background::runtime;
use crate::blocking::put_request;
use crate::ctl::Etcdctl;
use crate::http::{Connection, Request, Response};
use crate::metrics::{self, Page};
use crate::{rpc, wait};

/// The key that is written through each member.
pub const KEY: &str = "indicator";

/// The timeout of a write or a probe. It equals the server's request timeout.
const TIMEOUT: Duration = Duration::from_secs(7);
/// The number of consecutive readings in which an indicator may hide a failure. Each takes at least
/// the 2 s of `diagnose`, and the slowest indicator is documented to need 12 s.
const FALSE_GREENS_MAX: usize = 7;

/// Where a machine is observed.
#[derive(Clone, Debug)]
pub struct ObservedMachine {
    /// A plaintext client URL that needs no login.
    pub endpoint: String,
    /// The plaintext URL of the probes and metrics.
    pub metrics_url: String,
    /// The advertised peer URL, which identifies the machine in the member list.
    pub peer_url: String,
    /// Whether it runs etcd or an older release.
    pub is_foreign: bool,
}

/// Reads the indicators of one cluster.
#[derive(Clone, Debug)]
pub struct Indicators {
    /// An `etcdctl` with the endpoints of all `machines`, in their order.
    pub ctl: Etcdctl,
    /// The machines, whether or not they are members.
    pub machines: Vec<ObservedMachine>,
    /// The directory for the console's log.
    pub dir: PathBuf,
}

impl Indicators {
    /// Waits until all indicators agree with the writes and with `condition`.
    ///
    /// # Panics
    /// If one stays green while writes fail, or the wait times out.
    #[track_caller]
    pub fn check(&self, condition: ClusterCondition, step: &str) {
        let started_at = Instant::now();
        let mut false_greens = 0;
        wait::until_ok(&format!("the indicators are right {step}"), || {
            let reading = self.read();
            let mismatches = compare(&reading, condition);
            let writes = Vec::from_iter(reading.machines.iter().map(|it| &it.write));
            eprintln!("{step}, after {:.1?}: {writes:?}, {mismatches:?}", started_at.elapsed());
            if mismatches.is_empty() {
                return Ok(());
            }

            let hides_failure = mismatches.iter().any(|it| matches!(it, Mismatch::FalseGreen(_)));
            false_greens = if hides_failure { false_greens + 1 } else { 0 };
            let report = format!("{mismatches:?} in {reading:#?}");
            assert!(false_greens <= FALSE_GREENS_MAX, "{step}: {report}");
            Err(report)
        });
    }

    /// Reads all indicators at once, because each may wait for a member that hangs.
    fn read(&self) -> IndicatorReading {
        let console = ConsoleProcess::start(&self.ctl, &self.dir);
        std::thread::scope(|scope| {
            let status = scope.spawn(|| self.run_tool("status"));
            let diagnose = scope.spawn(|| self.run_tool("diagnose"));
            let console = &console;
            let start = |at| scope.spawn(move || self.read_machine(at, console));
            let machines = Vec::from_iter((0..self.machines.len()).map(start));

            let mut machines = Vec::from_iter(machines.into_iter().map(join));
            let status = join(status);
            let listed = status.json["members"].as_array();
            for (reading, machine) in machines.iter_mut().zip(&self.machines) {
                let is_machine = |member: &Value| member["peer_urls"][0] == machine.peer_url;
                reading.is_member = listed.is_none_or(|members| members.iter().any(is_machine));
            }
            IndicatorReading { status, diagnose: join(diagnose), machines }
        })
    }

    fn run_tool(&self, command: &str) -> ToolReport {
        let outcome = self.ctl.run(&[command, "-w", "json"]);
        let json = serde_json::from_str(&outcome.stdout).unwrap_or(outcome.stderr.into());
        ToolReport { code: outcome.code, json }
    }

    fn read_machine(&self, at: usize, console: &ConsoleProcess) -> MachineReading {
        let machine = &self.machines[at];
        let get = |path| {
            let request = Request::new("GET", path);
            Connection::new(&machine.metrics_url).send_within(&request, TIMEOUT).ok()
        };
        let status = |response: Response| response.head.status;

        std::thread::scope(|scope| {
            let health = scope.spawn(|| get("/health").map(status));
            let readyz = scope.spawn(|| get("/readyz").map(status));
            let findings = scope.spawn(|| console.findings(at));
            let write = scope.spawn(|| write(&machine.endpoint));

            let page = get("/metrics").map(|response| parse_metrics(&response.text()));
            MachineReading {
                is_member: true,
                is_foreign: machine.is_foreign,
                write: join(write),
                health: join(health),
                readyz: join(readyz),
                console: join(findings),
                alerts: alerts::firing(page.as_ref()),
                true_warnings: page.as_ref().map(true_warnings::kinds).unwrap_or_default(),
            }
        })
    }
}

/// Leaves out the hundreds of gRPC counters, which are costly to parse and which nothing here uses.
fn parse_metrics(text: &str) -> Page {
    let used = text.split_inclusive('\n').filter(|line| !line.starts_with("grpc_"));
    metrics::parse(&String::from_iter(used)).expect("the metrics are valid")
}

fn write(endpoint: &str) -> WriteOutcome {
    let outcome = runtime().block_on(async {
        let mut kv = rpc::kv(rpc::channel(endpoint, TIMEOUT));
        tokio::time::timeout(TIMEOUT, kv.put(put_request(KEY, ""))).await
    });
    match outcome {
        Ok(Ok(_)) => WriteOutcome::Acknowledged,
        Ok(Err(status)) if status.message().ends_with("for learner") => WriteOutcome::Learner,
        Ok(Err(status)) => WriteOutcome::Failed(status.message().to_owned()),
        Err(elapsed) => WriteOutcome::Failed(elapsed.to_string()),
    }
}

fn join<T>(thread: ScopedJoinHandle<'_, T>) -> T {
    thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}
