//! Measures the wall time, CPU time, memory and device bytes of one operation.

use std::fs::File;
use std::io::Read as _;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, WaitId, WaitIdOptions, waitid};

use super::stage::{Cost, StageRun};
use crate::compare::BenchDir;
use crate::figures::{MB, MIB};
use crate::footprint::MemorySampler;
use crate::{Error, process};

/// Both servers write some of their files later, and quoin takes up to a second to start.
const SETTLE_TIME: Duration = Duration::from_millis(1200);
/// Short enough to see the memory of a tool.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(10);

/// Whether an operation leaves the servers work for later.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Effect {
    None,
    /// All costs but the wall time include [`SETTLE_TIME`].
    Writes,
}

/// The measurement of an operation that is in progress.
pub(super) struct Meter {
    servers: Vec<u32>,
    server_memory: MemorySampler,
    tool_memory: MemorySampler,
    tool_cpu_us: u64,
    tool_log: PathBuf,
    /// The operation's own figure, if it must wait to find out that it has finished.
    pub(super) wall: Option<Duration>,
}

impl StageRun<'_> {
    /// Runs `work`, and records its cost to the processes `servers`.
    pub(super) fn time<T>(
        &mut self,
        name: &str,
        count: u64,
        effect: Effect,
        servers: &[u32],
        work: impl FnOnce(&mut Meter) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let scratch = BenchDir::create(&self.options.directory)?;
        let device_bytes = || {
            rustix::fs::sync();
            process::device_bytes(&scratch.path).unwrap_or(0)
        };
        let own_cpu_us = || process::cpu_us(&[std::process::id()]);
        let device_before = device_bytes();
        let mut meter = Meter::new(servers, scratch.path.join("stderr"));
        let servers_before_us = process::cpu_us(servers)?;
        let own_before_us = own_cpu_us()?;

        let started = Instant::now();
        let output = work(&mut meter).map_err(|error| Error::Server(format!("{name}: {error}")))?;
        let wall = meter.wall.unwrap_or_else(|| started.elapsed());
        let client_cpu_us = own_cpu_us()? - own_before_us + meter.tool_cpu_us;
        if effect == Effect::Writes {
            settle();
        }

        self.costs.push(Cost {
            name: name.to_owned(),
            count,
            wall_s: wall.as_secs_f64(),
            server_cpu_s: (process::cpu_us(&meter.servers)? - servers_before_us) as f64 / 1e6,
            client_cpu_s: client_cpu_us as f64 / 1e6,
            server_mib: meter.server_memory.take_peak() as f64 / MIB,
            tool_mib: meter.tool_memory.take_peak() as f64 / MIB,
            device_mb: (device_bytes() - device_before) as f64 / MB,
        });
        Ok(output)
    }
}

/// Waits until the servers have finished the work that earlier writes have left.
pub(super) fn settle() {
    std::thread::sleep(SETTLE_TIME);
}

impl Meter {
    fn new(servers: &[u32], tool_log: PathBuf) -> Self {
        Self {
            servers: servers.to_vec(),
            server_memory: MemorySampler::start_every(servers.to_vec(), SAMPLE_INTERVAL),
            tool_memory: MemorySampler::start_every(Vec::new(), SAMPLE_INTERVAL),
            tool_cpu_us: 0,
            tool_log,
            wall: None,
        }
    }

    /// Charges the operation for a server that it has started.
    pub(super) fn add_server(&mut self, pid: u32) {
        self.servers.push(pid);
        self.server_memory.follow(self.servers.clone());
    }

    /// Runs a tool, and returns its output. Fails unless it exits with code 0.
    pub(super) fn tool(&mut self, command: &mut Command) -> Result<Vec<u8>, Error> {
        let shown = format!("{command:?}");
        let failed = |cause| Error::io(&shown, cause);
        let log = File::create(&self.tool_log).map_err(failed)?;
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(log);
        let mut child = command.spawn().map_err(failed)?;
        self.tool_memory.follow(vec![child.id()]);

        let mut output = Vec::new();
        let mut stdout = child.stdout.take().expect("the output is a pipe");
        stdout.read_to_end(&mut output).map_err(failed)?;

        // The CPU clock of a process is readable until it is reaped.
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
        waitid(WaitId::Pid(Pid::from_child(&child)), options).map_err(|it| failed(it.into()))?;
        self.tool_cpu_us += process::cpu_us(&[child.id()])?;
        let status = child.wait().map_err(failed)?;
        if status.success() {
            return Ok(output);
        }

        let log = std::fs::read(&self.tool_log).map_err(failed)?;
        let text = String::from_utf8_lossy(&[output, log].concat()).into_owned();
        Err(Error::Server(format!("{shown}: {status}: {text}")))
    }
}
