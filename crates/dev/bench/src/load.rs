//! The load generator's event loop. One thread drives all connections and keeps the requested
//! number of calls in flight.
//!
//! A run is limited by request count or by time, and aborts if no response arrives for
//! [`STALL_TIMEOUT`]. Failed connections are not reopened: their calls count as lost, and the
//! report gives the reason.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, ToSocketAddrs};
use std::time::{Duration, Instant};

use mio::net::TcpStream;
use mio::{Events, Interest, Poll, Token};

use crate::Error;
use crate::access::{BenchSocket, ClientSecurity};
use crate::connection::LoadConnection;
use crate::http2::connection::{CallStatus, CompletedCall};
use crate::process::{self, MachineTime};
use crate::report::LoadReport;
use crate::workload::{KeySequence, RequestMode, Template};

/// Timeout for connecting, including the HTTP/2 SETTINGS exchange.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// A run is aborted after this long without any response.
pub const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Poll timeout, which bounds how long deadlines go unchecked.
const POLL_TIMEOUT: Duration = Duration::from_millis(200);
/// Size of the read buffer.
const READ_BYTES: usize = 1 << 18;

/// The stop condition of a load run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopAfter {
    /// Stop after this many requests.
    Requests(u64),
    /// Stop sending after this duration, then wait for in-flight requests.
    Time(Duration),
}

/// Options for a load run.
#[derive(Clone, Debug)]
pub struct LoadOptions {
    /// Server addresses. Connections are assigned to them round-robin.
    pub endpoints: Vec<SocketAddr>,
    /// Number of connections.
    pub connections: usize,
    /// Requests in flight per connection.
    pub streams: usize,
    /// When to stop.
    pub stop_after: StopAfter,
    /// The type of request to send.
    pub mode: RequestMode,
    /// The sequence of keys to access.
    pub keys: KeySequence,
    /// Size of each written value, in bytes.
    pub value_size: usize,
    /// Seed for generating the value.
    pub seed: u64,
    /// Server processes whose CPU time is reported.
    pub server_pids: Vec<u32>,
    /// TLS and authentication settings.
    pub access: ClientSecurity,
}

/// Resolves `host:port`, with an optional `http://` or `https://` scheme, to a socket address.
pub fn resolve(endpoint: &str) -> Result<SocketAddr, Error> {
    let schemes = ["http://", "https://"];
    let bare = schemes.iter().find_map(|scheme| endpoint.strip_prefix(scheme));
    let address = bare.unwrap_or(endpoint).trim_end_matches('/');
    let mut found = address.to_socket_addrs().map_err(|cause| Error::io(endpoint, cause))?;
    found.next().ok_or_else(|| Error::Usage(format!("{endpoint} has no address")))
}

/// Runs a load to completion and returns its report.
pub fn run(options: &LoadOptions) -> Result<LoadReport, Error> {
    if options.endpoints.is_empty() || options.connections == 0 || options.streams == 0 {
        return Err(Error::Usage("a load needs an endpoint, a connection and a stream".into()));
    }
    if options.mode.is_v2() && options.streams > 1 {
        return Err(Error::Usage(
            "a v2 API connection has one request in flight: use --streams 1".into(),
        ));
    }
    let mut driver = LoadDriver::connect(options)?;
    let before = CpuTimes::now(&options.server_pids)?;
    driver.run()?;
    let after = CpuTimes::now(&options.server_pids)?;
    let mut report = driver.report;
    report.client_cpu_us = after.client_us.saturating_sub(before.client_us);
    if !options.server_pids.is_empty() {
        report.server_cpu_us = Some(after.servers_us.saturating_sub(before.servers_us));
        report.other_load = Some(after.other_share_since(&before));
    }
    Ok(report)
}

/// A snapshot of CPU time counters.
struct CpuTimes {
    servers_us: u64,
    client_us: u64,
    machine: MachineTime,
}

impl CpuTimes {
    fn now(server_pids: &[u32]) -> Result<Self, Error> {
        let servers_us = process::cpu_us(server_pids)?;
        let client_us = process::cpu_us(&[std::process::id()])?;
        Ok(Self { servers_us, client_us, machine: process::machine_time()? })
    }

    /// Returns the fraction of the machine's CPU time that unrelated processes used since `before`.
    fn other_share_since(&self, before: &Self) -> f64 {
        let used = |times: &Self| times.servers_us + times.client_us;
        let benchmark_us = used(self).saturating_sub(used(before));
        let busy = self.machine.busy_us.saturating_sub(before.machine.busy_us);
        let total = self.machine.total_us.saturating_sub(before.machine.total_us);
        busy.saturating_sub(benchmark_us) as f64 / total.max(1) as f64
    }
}

struct LoadClient {
    socket: BenchSocket<TcpStream>,
    connection: LoadConnection,
    is_lost: bool,
}

struct LoadDriver {
    clients: Vec<LoadClient>,
    poll: Poll,
    clock: Instant,
    streams: usize,
    stop_after: StopAfter,
    template: Template,
    keys: KeySequence,
    /// When the first request was sent, or `None` while connecting.
    started_ns: Option<u64>,
    issued: u64,
    in_flight: usize,
    last_response_ns: u64,
    report: LoadReport,
    /// Scratch buffer, reused to avoid allocation.
    completions: Vec<CompletedCall>,
    buffer: Vec<u8>,
}

impl LoadDriver {
    /// Opens all connections and waits for their handshakes.
    fn connect(options: &LoadOptions) -> Result<Self, Error> {
        let poll = Poll::new().map_err(|cause| Error::io("epoll", cause))?;
        let mut clients = Vec::with_capacity(options.connections);
        for index in 0..options.connections {
            let endpoint = options.endpoints[index % options.endpoints.len()];
            let socket = open(&poll, Token(index), endpoint, &options.access)
                .map_err(|cause| Error::io(endpoint.to_string(), cause))?;
            let connection =
                LoadConnection::new(options.mode, &endpoint.to_string(), &options.access.token);
            clients.push(LoadClient { socket, connection, is_lost: false });
        }

        let report = LoadReport {
            name: options.mode.name().to_owned(),
            connections: options.connections,
            streams: options.streams,
            ..LoadReport::default()
        };
        let mut driver = Self {
            clients,
            poll,
            clock: Instant::now(),
            streams: options.streams,
            stop_after: options.stop_after,
            template: Template::new(options.mode, options.value_size, options.seed),
            keys: options.keys.clone(),
            started_ns: None,
            issued: 0,
            in_flight: 0,
            last_response_ns: 0,
            report,
            completions: Vec::new(),
            buffer: vec![0; READ_BYTES],
        };

        driver.wait_until_ready()?;
        Ok(driver)
    }

    fn wait_until_ready(&mut self) -> Result<(), Error> {
        (0..self.clients.len()).for_each(|index| self.flush(index));
        let mut events = Events::with_capacity(1024);
        let limit = nanoseconds(CONNECT_TIMEOUT);
        while !self.clients.iter().all(|client| client.connection.is_ready()) {
            if self.now_ns() > limit || self.clients.iter().any(|client| client.is_lost) {
                let reason =
                    self.report.notes.first().map_or("timed out waiting for SETTINGS", |note| note);
                return Err(Error::Server(format!("failed to open a connection: {reason}")));
            }
            self.poll_once(&mut events)?;
        }
        Ok(())
    }

    fn run(&mut self) -> Result<(), Error> {
        let started_ns = self.now_ns();
        self.started_ns = Some(started_ns);
        self.last_response_ns = started_ns;

        for index in 0..self.clients.len() {
            self.top_up(index, started_ns);
            if self.clients[index].connection.open_streams() < self.streams
                && self.wants_more(started_ns)
            {
                self.note("the server allows fewer streams per connection than requested");
            }
            self.flush(index);
        }

        let mut events = Events::with_capacity(1024);
        while self.is_running() {
            self.poll_once(&mut events)?;
            let silence_ns = self.now_ns().saturating_sub(self.last_response_ns);
            if self.in_flight > 0 && silence_ns > nanoseconds(STALL_TIMEOUT) {
                let clients = 0..self.clients.len();
                clients.for_each(|index| {
                    self.fail_connection(index, "timed out waiting for a response".to_owned())
                });
            }
        }

        self.report.elapsed_ns = self.last_response_ns.saturating_sub(started_ns);
        self.report.is_complete = !self.wants_more(self.now_ns());
        Ok(())
    }

    fn is_running(&self) -> bool {
        let usable = |client: &LoadClient| !client.is_lost && !client.connection.is_finished();
        let more = self.wants_more(self.now_ns()) && self.clients.iter().any(usable);
        self.in_flight > 0 || more
    }

    fn wants_more(&self, now_ns: u64) -> bool {
        let Some(started_ns) = self.started_ns else { return false };
        match self.stop_after {
            StopAfter::Requests(total) => self.issued < total,
            StopAfter::Time(time) => now_ns.saturating_sub(started_ns) < nanoseconds(time),
        }
    }

    /// Polls once and handles the sockets that are ready.
    fn poll_once(&mut self, events: &mut Events) -> Result<(), Error> {
        match self.poll.poll(events, Some(POLL_TIMEOUT)) {
            Err(cause) if cause.kind() != io::ErrorKind::Interrupted => {
                return Err(Error::io("epoll", cause));
            }
            Ok(()) | Err(_) => {}
        }
        for event in events.iter() {
            let Token(index) = event.token();
            if self.clients[index].is_lost {
                continue;
            }
            if event.is_readable() || event.is_read_closed() || event.is_error() {
                self.read(index, event.is_read_closed() || event.is_error());
            }
            self.flush(index);
        }
        Ok(())
    }

    /// Reads available data, records completed calls, and starts new calls to replace them.
    fn read(&mut self, index: usize, until_closed: bool) {
        loop {
            let client = &mut self.clients[index];
            let short_read_drains = client.socket.short_read_means_drained();
            match client.socket.read(&mut self.buffer) {
                Ok(0) => return self.fail_connection(index, "closed by the server".to_owned()),
                Ok(count) => {
                    let now_ns = nanoseconds(self.clock.elapsed());
                    let bytes = &self.buffer[..count];
                    let received = client.connection.receive(bytes, now_ns, &mut self.completions);
                    self.record_completions(now_ns);
                    if let Err(error) = received {
                        return self.fail_connection(index, error.to_string());
                    }

                    self.top_up(index, now_ns);
                    // A short read has drained the socket. More data, or an EOF that has not been
                    // signaled yet, triggers a new event.
                    if count < READ_BYTES && !until_closed && short_read_drains {
                        return;
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return self.fail_connection(index, error.to_string()),
            }
        }
    }

    fn record_completions(&mut self, now_ns: u64) {
        for completion in self.completions.drain(..) {
            self.report.record(&completion);
            self.in_flight -= 1;
            // A lost call does not count as progress.
            if completion.outcome != CallStatus::Lost {
                self.last_response_ns = now_ns;
            }
        }
    }

    /// Starts calls until the connection has the configured number in flight.
    fn top_up(&mut self, index: usize, now_ns: u64) {
        while self.wants_more(now_ns) {
            let connection = &mut self.clients[index].connection;
            if connection.open_streams() >= self.streams || !connection.can_start() {
                return;
            }
            connection.start(self.template.render(self.keys.next_key()), now_ns);
            self.issued += 1;
            self.in_flight += 1;
        }
    }

    /// Writes output until the socket would block. A writable event resumes the write.
    fn flush(&mut self, index: usize) {
        let client = &mut self.clients[index];
        match client.socket.flush() {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
            Err(error) => return self.fail_connection(index, error.to_string()),
            Ok(()) => {}
        }
        while !client.is_lost && !client.connection.output().is_empty() {
            match client.socket.write(client.connection.output()) {
                Ok(0) => {
                    return self
                        .fail_connection(index, "the socket accepted zero bytes".to_owned());
                }
                Ok(count) => client.connection.advance_output(count),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return self.fail_connection(index, error.to_string()),
            }
        }
    }

    fn fail_connection(&mut self, index: usize, reason: String) {
        let now_ns = self.now_ns();
        let client = &mut self.clients[index];
        if client.is_lost {
            return;
        }
        client.is_lost = true;
        client.connection.abandon(now_ns, &mut self.completions);
        // Ignore errors: closing the socket also deregisters it.
        drop(self.poll.registry().deregister(client.socket.get_mut()));
        self.record_completions(now_ns);
        self.note(&reason);
    }

    /// Adds a note to the report, skipping duplicates.
    fn note(&mut self, note: &str) {
        if !self.report.notes.iter().any(|known| known == note) {
            self.report.notes.push(note.to_owned());
        }
    }

    fn now_ns(&self) -> u64 {
        nanoseconds(self.clock.elapsed())
    }
}

/// Connects to `endpoint` and registers the socket with `poll` under `token`.
pub(crate) fn open(
    poll: &Poll,
    token: Token,
    endpoint: SocketAddr,
    access: &ClientSecurity,
) -> io::Result<BenchSocket<TcpStream>> {
    let socket = std::net::TcpStream::connect_timeout(&endpoint, CONNECT_TIMEOUT)?;
    socket.set_nodelay(true)?;
    let mut socket = access.open(socket)?;
    socket.get_mut().set_nonblocking(true)?;
    let mut socket = socket.map(TcpStream::from_std);
    let events = Interest::READABLE | Interest::WRITABLE;
    poll.registry().register(socket.get_mut(), token, events)?;
    Ok(socket)
}

fn nanoseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn endpoint_scheme_is_optional() {
        let expected: SocketAddr = "127.0.0.1:2379".parse().unwrap();
        for text in ["127.0.0.1:2379", "https://127.0.0.1:2379", "http://127.0.0.1:2379/"] {
            assert_eq!(resolve(text).unwrap(), expected);
        }
        assert!(resolve("unix://127.0.0.1:2379").is_err());
        assert!(resolve("127.0.0.1").is_err());
    }

    fn options(endpoint: SocketAddr) -> LoadOptions {
        LoadOptions {
            endpoints: vec![endpoint],
            connections: 1,
            streams: 1,
            stop_after: StopAfter::Requests(1),
            mode: RequestMode::Put,
            keys: KeySequence::sequential(),
            value_size: 8,
            seed: 1,
            server_pids: Vec::new(),
            access: ClientSecurity::default(),
        }
    }

    #[test]
    fn server_closing_during_handshake_is_an_error() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let endpoint = listener.local_addr().unwrap();
        let server = std::thread::spawn(move || drop(listener.accept().unwrap()));
        let error = run(&options(endpoint)).unwrap_err();
        server.join().unwrap();
        assert!(error.to_string().starts_with("failed to open a connection"), "{error}");
    }

    #[test]
    fn invalid_options_are_rejected() {
        let endpoint = "127.0.0.1:1".parse().unwrap();
        for invalid in [
            LoadOptions { endpoints: Vec::new(), ..options(endpoint) },
            LoadOptions { connections: 0, ..options(endpoint) },
            LoadOptions { streams: 0, ..options(endpoint) },
            LoadOptions { streams: 2, mode: RequestMode::V2Set, ..options(endpoint) },
        ] {
            assert_matches!(run(&invalid), Err(Error::Usage(_)));
        }
    }
}
