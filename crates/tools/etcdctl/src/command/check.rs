//! `check perf` and `check datascale`: measure a cluster under a predefined write load.
//!
//! Invariants:
//! - A check writes only keys under its prefix. It refuses to start if such keys exist, and deletes
//!   them afterward, even if interrupted.
//! - Each worker has at most one request in flight.
//!
//! See `load` for pacing, timing and the pass criteria.

mod load;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quoin_api::etcdserverpb::{CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest};
use quoin_cli::exit::Exit;
use quoin_cli::flags::{Flag, FlagValues};
use quoin_cli::{output, process};
use quoin_client::{Client, prefix_end};
use quoin_diagnose::shell_quote;
use quoin_gocompat::quote;

use super::key::ZERO;
use super::{metric, throttle};
use crate::action::{CtlAction, CtlCommand, CtlInvocation, group};
use crate::errors::{connect_error, rpc_error};
use crate::globals::Globals;
use crate::target;

use load::{Load, Pace, Report};

/// The metric for a server's resident memory.
const MEMORY: &str = "process_resident_memory_bytes";

const PERF_HELP: &str = "\
Checks the write performance of the cluster.

Writes 256-byte keys with 1024-byte values for 60 seconds. The check passes if there are no errors,
throughput exceeds 90% of the target rate, no request takes more than 500 ms, and the standard
deviation of the latency is at most 100 ms.

    load          writes/s   clients
    s, small      150        50
    m, medium     1000       200
    l, large      8000       500
    xl, xLarge    15000      1000
";

const DATASCALE_HELP: &str = "\
Measures how much memory a server uses to hold a given number of keys.

Writes 512-byte keys with 512-byte values, and compares the resident memory of the first server in
--endpoints before and after.

    load          keys      clients
    s, small      10000     50
    m, medium     100000    200
    l, large      1000000   500
    xl, xLarge    3000000   1000
";

const LOAD: Flag = Flag::text("load", "workload size: s, m, l or xl").with_default("s");
const COMPACT: Flag = Flag::bool("auto-compact", "compact the history after the check");
const DEFRAG: Flag = Flag::bool("auto-defrag", "defragment the endpoints after the check");

static PERF_FLAGS: &[Flag] = &[
    LOAD,
    Flag::text("prefix", "prefix for the keys that the check writes")
        .with_default("/etcdctl-check-perf/"),
    COMPACT,
    DEFRAG,
];

static DATASCALE_FLAGS: &[Flag] = &[
    LOAD,
    Flag::text("prefix", "prefix for the keys that the check writes")
        .with_default("/etcdctl-check-datascale/"),
    COMPACT,
    DEFRAG,
];

pub(crate) const COMMAND: CtlCommand = CtlCommand {
    short: "Checks performance and memory usage (see `etcdctl check --help`)",
    long: "Checks the performance and memory usage of a cluster",
    group: group::UTILITY,
    subcommands: &[
        CtlCommand {
            arguments: "[options]",
            short: "Checks the write performance of the cluster",
            long: PERF_HELP,
            flags: PERF_FLAGS,
            ..CtlCommand::new("perf", CtlAction::CheckPerf)
        },
        CtlCommand {
            arguments: "[options]",
            short: "Measures a server's memory usage for a given number of keys",
            long: DATASCALE_HELP,
            flags: DATASCALE_FLAGS,
            ..CtlCommand::new("datascale", CtlAction::CheckDatascale)
        },
    ],
    ..CtlCommand::new("check", CtlAction::Group)
};

const PERF_SECONDS: u64 = 60;
/// The timeout for deleting the check's keys.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(30);

/// The workload size selected by `--load`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Size {
    Small,
    Medium,
    Large,
    Extra,
}

impl Size {
    fn read(flags: &FlagValues) -> Result<Self, Exit> {
        let load = flags.text("load");
        match load.as_str() {
            "s" | "small" => Ok(Self::Small),
            "m" | "medium" => Ok(Self::Medium),
            "l" | "large" => Ok(Self::Large),
            "xl" | "xLarge" => Ok(Self::Extra),
            _ => Err(Exit::bad_feature(format!("unknown load option {load}"))),
        }
    }

    fn workers(self) -> usize {
        match self {
            Self::Small => 50,
            Self::Medium => 200,
            Self::Large => 500,
            Self::Extra => 1000,
        }
    }

    /// Returns the target number of writes per second.
    fn rate(self) -> u32 {
        match self {
            Self::Small => 150,
            Self::Medium => 1000,
            Self::Large => 8000,
            Self::Extra => 15000,
        }
    }

    fn keys(self) -> u64 {
        match self {
            Self::Small => 10_000,
            Self::Medium => 100_000,
            Self::Large => 1_000_000,
            Self::Extra => 3_000_000,
        }
    }
}

pub(super) async fn perf(invocation: &CtlInvocation) -> Result<(), Exit> {
    process::raise_file_limit();
    let size = Size::read(&invocation.flags)?;
    let check = Check::new(invocation, size).await?;
    check.ensure_prefix_is_empty("'").await?;
    let pace = Pace::Rate { per_second: size.rate(), seconds: PERF_SECONDS };
    let report = check.run(pace, 256, 1024).await?;
    // Clean up before printing the result, so that no keys remain even if printing fails.
    check.clean_up().await?;
    let (text, passed) = report.evaluate(size.rate());
    output::print(&text)?;
    if passed { Ok(()) } else { Err(Exit::silent()) }
}

pub(super) async fn datascale(invocation: &CtlInvocation) -> Result<(), Exit> {
    process::raise_file_limit();
    let size = Size::read(&invocation.flags)?;
    let check = Check::new(invocation, size).await?;
    check.ensure_prefix_is_empty("").await?;

    let endpoint = check.globals.endpoints.first().cloned().unwrap_or_default();
    let before = check.memory(&endpoint, "before").await?;

    let keys = size.keys();
    let workers = size.workers();
    output::print(&format!(
        "Start data scale check for work load [{keys} key-value pairs, 1024 bytes per key-value, \
         {workers} concurrent clients].\n"
    ))?;

    let report = check.run(Pace::Count(keys), 512, 512).await?;
    let after = check.memory(&endpoint, "after").await;
    check.clean_up().await?;
    let after = after?;

    if let Some(errors) = report.errors() {
        output::print(&errors)?;
        return Err(Exit::silent());
    }

    let megabytes = (after - before) / (1024.0 * 1024.0);
    output::print(&format!("PASS: Approximate system memory used : {megabytes:.2} MB.\n"))
}

/// The state of a running check.
struct Check {
    globals: Globals,
    prefix: String,
    /// One client for each worker.
    clients: Vec<Client>,
}

impl Check {
    async fn new(invocation: &CtlInvocation, size: Size) -> Result<Self, Exit> {
        let globals = Globals::read(invocation).await?;
        let prefix = invocation.flags.text("prefix");
        let mut clients = Vec::new();
        for _ in 0..size.workers() {
            clients.push(globals.client().await?);
        }
        Ok(Self { globals, prefix, clients })
    }

    /// Fails if any key has the check's prefix. `mark` quotes the suggested command in the message.
    async fn ensure_prefix_is_empty(&self, mark: &str) -> Result<(), Exit> {
        let (key, range_end) = self.keys();
        let request = RangeRequest { key, range_end, limit: 1, ..RangeRequest::default() };
        if self.clients[0].range(request).await.map_err(rpc_error)?.kvs.is_empty() {
            return Ok(());
        }
        let (quoted, prefix) = (quote(self.prefix.as_bytes()), &self.prefix);
        let command = target::command(&format!("del --prefix {}", shell_quote(prefix.as_bytes())));
        let command = format!("{mark}{command}{mark}");
        Err(Exit::invalid_input(format!("prefix {quoted} has keys. Delete with {command} first")))
    }

    /// Returns the key range of the prefix. An empty prefix covers all keys.
    fn keys(&self) -> (Bytes, Bytes) {
        let first = if self.prefix.is_empty() { ZERO } else { self.prefix.as_bytes() };
        (Bytes::copy_from_slice(first), prefix_end(self.prefix.as_bytes()))
    }

    /// Runs the load. On SIGINT, deletes the check's keys and fails.
    async fn run(&self, pace: Pace, key_bytes: usize, value_bytes: usize) -> Result<Report, Exit> {
        let prefix = self.prefix.clone();
        let value = Bytes::from(vec![0; value_bytes]);
        let put = move |number: u64| {
            let mut key = prefix.clone().into_bytes();
            key.extend(number.to_be_bytes());
            key.resize(prefix.len() + key_bytes, 0);
            PutRequest { key: key.into(), value: value.clone(), ..PutRequest::default() }
        };
        let load = Load::new(pace, Arc::new(put));
        let _intercepted = process::Signal::Interrupt.intercept();
        tokio::select! {
            report = load.run(&self.clients) => report,
            interrupt = tokio::signal::ctrl_c() => {
                interrupt?;
                self.clean_up().await?;
                Err(Exit::interrupted("interrupted"))
            }
        }
    }

    async fn memory(&self, endpoint: &str, when: &str) -> Result<f64, Exit> {
        if let Some(bytes) = metric::fetch_value(endpoint, self.globals.tls(), MEMORY).await {
            return Ok(bytes);
        }
        let what = "FAIL: Could not read process_resident_memory_bytes";
        output::print(&format!("{what} {when} the put operations.\n"))?;
        Err(Exit::silent())
    }

    async fn clean_up(&self) -> Result<(), Exit> {
        let client = self.globals.client_without_timeout().await.map_err(connect_error)?;
        let (key, range_end) = self.keys();
        let request = DeleteRangeRequest { key, range_end, prev_kv: false };

        // The load may have exhausted a rate limit.
        let delete = throttle::retry(|| client.delete_range(request.clone()));
        let deleted = match tokio::time::timeout(CLEANUP_TIMEOUT, delete).await {
            Ok(Ok(response)) => Ok(response),
            Ok(Err(error)) => Err(error.to_string()),
            Err(_) => Err("context deadline exceeded".to_owned()),
        };
        let revision = match deleted {
            Ok(response) => response.header.unwrap_or_default().revision,
            Err(error) => {
                let what = "FAIL: Cleanup failed during key deletion";
                return output::print(&format!("{what}: ERROR({error})\n"));
            }
        };

        if self.globals.flags.bool("auto-compact") {
            output::print(&format!("Compacting with revision {revision}\n"))?;
            client
                .compact(CompactionRequest { revision, physical: true })
                .await
                .map_err(rpc_error)?;
            output::print(&format!("Compacted with revision {revision}\n"))?;
        }

        if self.globals.flags.bool("auto-defrag") {
            for endpoint in &self.globals.endpoints {
                let quoted = quote(endpoint.as_bytes());
                output::print(&format!("Defragmenting {quoted}\n"))?;
                client.defragment(endpoint).await.map_err(rpc_error)?;
                output::print(&format!("Defragmented {quoted}\n"))?;
            }
        }
        Ok(())
    }
}
