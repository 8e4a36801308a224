//! Measures the server memory used by idle v2 watchers, each a long poll on its own connection.
//!
//! Memory is sampled three times: before connecting, with all connections open but idle, and once
//! every long poll has received its response head. The keys are then set and every watcher must get
//! a response, since a dropped watcher would appear to cost nothing. The servers run one after the
//! other, and the table shows medians across rounds.

use std::fmt;
use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use mio::net::TcpStream;
use mio::{Events, Poll, Token};
use serde_json::{Value, json};

use crate::Error;
use crate::access::{BenchSocket, ClientSecurity};
use crate::compare::{BenchCluster, ENABLE_V2, median};
use crate::http1::Http1ClientConnection;
use crate::http2::connection::{CallStatus, CompletedCall};
use crate::load::{self, StopAfter, open};
use crate::process;
use crate::workload::{KeySequence, RequestMode, Template};

/// Timeout for all watchers to be accepted, and again for all to receive their events.
const TIMEOUT: Duration = Duration::from_mins(2);
/// Idle time before the server's memory is sampled.
const SETTLE: Duration = Duration::from_secs(2);
/// Poll timeout, which bounds how long deadlines go unchecked.
const POLL_TIMEOUT: Duration = Duration::from_millis(200);
/// Maximum number of connections used to set the keys.
const SETTERS: usize = 100;
const READ_BYTES: usize = 1 << 16;

/// Options for the v2 watcher benchmark.
#[derive(Clone, Debug)]
pub struct V2WatcherOptions {
    /// Path of the reference server binary.
    pub reference: PathBuf,
    /// Path of the server binary under test.
    pub candidate: PathBuf,
    /// Number of watchers.
    pub watchers: usize,
    /// Number of times each server is run.
    pub rounds: usize,
    /// Parent directory for the data directories.
    pub directory: PathBuf,
}

/// How watchers are distributed over keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyDistribution {
    /// Each watcher watches its own key.
    Distinct,
    /// All watchers watch the same key.
    Equal,
}

impl KeyDistribution {
    fn name(self) -> &'static str {
        match self {
            Self::Distinct => "distinct",
            Self::Equal => "equal",
        }
    }

    fn key(self, watcher: usize) -> u64 {
        match self {
            Self::Distinct => watcher as u64,
            Self::Equal => 0,
        }
    }

    /// Returns the number of keys that must be set to trigger all watchers.
    fn keys(self, watchers: usize) -> u64 {
        match self {
            Self::Distinct => watchers as u64,
            Self::Equal => 1,
        }
    }
}

/// The measured cost of the watchers in one run.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct V2WatcherCost {
    /// Server memory per idle connection, before any request.
    pub connection_bytes: f64,
    /// Server memory per waiting watcher, including its connection.
    pub watcher_bytes: f64,
    /// Time from the first key change until the last watcher's response.
    pub notify_ms: f64,
}

/// The results of all runs. Displays as a Markdown table of medians.
#[derive(Clone, Debug, Default)]
pub struct V2WatcherTable {
    rows: Vec<(KeyDistribution, Vec<(V2WatcherCost, V2WatcherCost)>)>,
}

/// Runs all rounds, reporting each run to `progress`.
pub fn run(
    options: &V2WatcherOptions,
    progress: &mut dyn FnMut(&str),
) -> Result<V2WatcherTable, Error> {
    let spreads = [KeyDistribution::Distinct, KeyDistribution::Equal];
    let mut table = V2WatcherTable { rows: spreads.map(|spread| (spread, Vec::new())).into() };
    for round in 0..options.rounds {
        for (spread, pairs) in &mut table.rows {
            let mut one = |program: &Path| {
                let cost = measure(options, program, *spread)?;
                let (program, name) = (program.display(), spread.name());
                progress(&format!("round {}, {program}, {name} keys: {cost}", round + 1));
                Ok::<_, Error>(cost)
            };
            pairs.push((one(&options.reference)?, one(&options.candidate)?));
        }
    }
    Ok(table)
}

fn measure(
    options: &V2WatcherOptions,
    program: &Path,
    spread: KeyDistribution,
) -> Result<V2WatcherCost, Error> {
    let mut cluster = BenchCluster::start(program, 1, &options.directory, &ENABLE_V2)?;
    let endpoint = cluster.endpoints()[0];
    let pids = cluster.pids();

    // Warm up, so that memory allocated by the first request is not attributed to watchers.
    set(endpoint, 1)?;

    let memory = || {
        std::thread::sleep(SETTLE);
        process::anonymous_bytes(pids[0])
    };
    let before = memory()?;
    let mut watchers = LongPolls::connect(endpoint, options.watchers)?;
    let connected = memory()?;
    let outcome = watchers.wait(spread);
    cluster.check_running()?;
    outcome?;
    let waiting = memory()?;

    let begin = Instant::now();
    set(endpoint, spread.keys(options.watchers))?;
    watchers.finish()?;
    let notify_ms = begin.elapsed().as_secs_f64() * 1e3;

    let each = |after: u64| (after as f64 - before as f64) / options.watchers as f64;
    Ok(V2WatcherCost { connection_bytes: each(connected), watcher_bytes: each(waiting), notify_ms })
}

/// Sets the first `keys` keys once each.
fn set(endpoint: SocketAddr, keys: u64) -> Result<(), Error> {
    let report = load::run(&load::LoadOptions {
        endpoints: vec![endpoint],
        connections: usize::try_from(keys).unwrap_or(SETTERS).min(SETTERS),
        streams: 1,
        stop_after: StopAfter::Requests(keys),
        mode: RequestMode::V2Set,
        keys: KeySequence::sequential(),
        value_size: 256,
        seed: 1,
        server_pids: Vec::new(),
        access: ClientSecurity::default(),
    })?;
    if report.succeeded() == keys {
        return Ok(());
    }
    Err(Error::Server(format!("not all keys were set: {report}")))
}

struct LongPoll {
    socket: BenchSocket<TcpStream>,
    connection: Http1ClientConnection,
}

/// A set of long polls, each on its own connection.
struct LongPolls {
    poll: Poll,
    watchers: Vec<LongPoll>,
    completions: Vec<CompletedCall>,
    buffer: Vec<u8>,
}

impl LongPolls {
    fn connect(endpoint: SocketAddr, count: usize) -> Result<Self, Error> {
        let poll = Poll::new().map_err(|cause| Error::io("epoll", cause))?;
        let mut watchers = Vec::with_capacity(count);
        for index in 0..count {
            let socket = open(&poll, Token(index), endpoint, &ClientSecurity::default())
                .map_err(|cause| Error::io(format!("{endpoint}, connection {index}"), cause))?;
            watchers.push(LongPoll { socket, connection: Http1ClientConnection::default() });
        }
        Ok(Self { poll, watchers, completions: Vec::new(), buffer: vec![0; READ_BYTES] })
    }

    /// Sends all long polls and waits until each has received its response head.
    fn wait(&mut self, spread: KeyDistribution) -> Result<(), Error> {
        let mut template = Template::new(RequestMode::V2Wait, 0, 1);
        for index in 0..self.watchers.len() {
            let watcher = &mut self.watchers[index];
            watcher.connection.start(template.render(spread.key(index)), 0);
            self.flush(index)?;
        }
        self.poll_until("accepted", |watchers, _| {
            watchers.iter().filter(|watcher| watcher.connection.has_head()).count()
        })?;
        match self.completions.first() {
            Some(completion) => Err(Error::Server(format!(
                "a watcher returned before its key changed: {completion:?}"
            ))),
            None => Ok(()),
        }
    }

    /// Waits until all watchers have received a successful response.
    fn finish(&mut self) -> Result<(), Error> {
        self.poll_until("answered", |_, completions| completions.len())?;
        let failed =
            self.completions.iter().find(|completion| completion.outcome != CallStatus::Ok);
        failed.map_or(Ok(()), |completion| {
            Err(Error::Server(format!("a watcher failed: {completion:?}")))
        })
    }

    fn poll_until(
        &mut self,
        what: &str,
        count: impl Fn(&[LongPoll], &[CompletedCall]) -> usize,
    ) -> Result<(), Error> {
        let deadline = Instant::now() + TIMEOUT;
        let mut events = Events::with_capacity(1024);
        loop {
            let found = count(&self.watchers, &self.completions);
            let total = self.watchers.len();
            if found == total {
                return Ok(());
            }
            if Instant::now() > deadline {
                return Err(Error::Server(format!("{found} of {total} watchers were {what}")));
            }

            match self.poll.poll(&mut events, Some(POLL_TIMEOUT)) {
                Err(cause) if cause.kind() != io::ErrorKind::Interrupted => {
                    return Err(Error::io("epoll", cause));
                }
                Ok(()) | Err(_) => {}
            }
            for event in events.iter() {
                let Token(index) = event.token();
                self.flush(index)?;
                self.read(index)?;
            }
        }
    }

    fn flush(&mut self, index: usize) -> Result<(), Error> {
        let LongPoll { socket, connection } = &mut self.watchers[index];
        while !connection.output().is_empty() {
            match socket.write(connection.output()) {
                Ok(count) => connection.advance_output(count),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(cause) => return Err(Error::io(format!("watcher {index}"), cause)),
            }
        }
        Ok(())
    }

    fn read(&mut self, index: usize) -> Result<(), Error> {
        let LongPoll { socket, connection } = &mut self.watchers[index];
        loop {
            match socket.read(&mut self.buffer) {
                Ok(0) => return Err(Error::Server(format!("watcher {index} was closed"))),
                Ok(count) => connection
                    .receive(&self.buffer[..count], 0, &mut self.completions)
                    .map_err(|error| Error::Server(format!("watcher {index}: {error}")))?,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(cause) => return Err(Error::io(format!("watcher {index}"), cause)),
            }
        }
    }
}

impl V2WatcherTable {
    /// Returns the medians as JSON.
    pub fn to_json(&self) -> Value {
        let row = |(spread, pairs): &(KeyDistribution, Vec<(V2WatcherCost, V2WatcherCost)>)| {
            let side = |of: fn(&(V2WatcherCost, V2WatcherCost)) -> &V2WatcherCost| {
                let of = |part: fn(&V2WatcherCost) -> f64| median_of(pairs, of, part);
                json!({
                    "connection_bytes": of(|cost| cost.connection_bytes),
                    "watcher_bytes": of(|cost| cost.watcher_bytes),
                    "answered_ms": of(|cost| cost.notify_ms),
                })
            };
            json!({
                "keys": spread.name(),
                "rounds": pairs.len(),
                "reference": side(|(reference, _)| reference),
                "ours": side(|(_, candidate)| candidate),
            })
        };
        self.rows.iter().map(row).collect()
    }
}

fn median_of(
    pairs: &[(V2WatcherCost, V2WatcherCost)],
    of: fn(&(V2WatcherCost, V2WatcherCost)) -> &V2WatcherCost,
    part: fn(&V2WatcherCost) -> f64,
) -> f64 {
    median(pairs.iter().map(|pair| part(of(pair))).collect())
}

impl fmt::Display for V2WatcherTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("| keys | B/watcher, reference | ours | of these the connection, reference ")?;
        f.write_str("| ours | all answered ms, reference | ours |\n")?;
        f.write_str("|---|--:|--:|--:|--:|--:|--:|\n")?;
        for (spread, pairs) in &self.rows {
            write!(f, "| {} ", spread.name())?;
            let parts: [fn(&V2WatcherCost) -> f64; 3] =
                [|cost| cost.watcher_bytes, |cost| cost.connection_bytes, |cost| cost.notify_ms];
            for part in parts {
                let reference = median_of(pairs, |(reference, _)| reference, part);
                write!(
                    f,
                    "| {reference:.0} | {:.0} ",
                    median_of(pairs, |(_, candidate)| candidate, part)
                )?;
            }
            f.write_str("|\n")?;
        }
        Ok(())
    }
}

impl fmt::Display for V2WatcherCost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { connection_bytes, watcher_bytes, notify_ms } = self;
        write!(
            f,
            "{watcher_bytes:.0} B per watcher, including {connection_bytes:.0} B for the \
             idle connection; all notified in {notify_ms:.0} ms"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_are_medians() {
        let cost =
            |watcher_bytes| V2WatcherCost { connection_bytes: 7.0, watcher_bytes, notify_ms: 2.0 };
        let pairs = [1.0, 3.0, 2.0].map(|part| (cost(part * 100.0), cost(part))).into();
        let table = V2WatcherTable { rows: vec![(KeyDistribution::Equal, pairs)] };
        let row = table.to_string().lines().nth(2).map(str::to_owned);
        assert_eq!(row.as_deref(), Some("| equal | 200 | 2 | 7 | 7 | 2 | 2 |"));
        assert_eq!(table.to_json()[0]["reference"]["watcher_bytes"], json!(200.0));
    }

    #[test]
    fn watchers_of_one_key_need_one_change() {
        assert_eq!((KeyDistribution::Equal.key(9), KeyDistribution::Equal.keys(10)), (0, 1));
        assert_eq!((KeyDistribution::Distinct.key(9), KeyDistribution::Distinct.keys(10)), (9, 10));
    }
}
