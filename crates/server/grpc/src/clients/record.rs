//! The identity and the recent load of one connection.

use std::mem;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Instant;

use http::HeaderMap;
use http::header::USER_AGENT;
use parking_lot::Mutex;
use quoin_api::quoinpb::{ClientActivity, ClientInfo};

/// Rates cover the current interval of this length and the previous one.
pub(super) const INTERVAL_MS: u64 = 5000;
/// The shortest period of a rate. The first request of a connection would otherwise be a flood.
pub(super) const PERIOD_MIN_MS: u64 = 1000;
const LIBRARY_BYTES_MAX: usize = 128;

/// The record of one client connection.
#[derive(Debug)]
pub struct ClientRecord {
    remote: Option<SocketAddr>,
    opened_ms: u64,
    unsent_bytes: AtomicU32,
    state: Mutex<RecordState>,
}

#[derive(Debug, Default)]
struct RecordState {
    library: Option<Box<str>>,
    /// The latest user, or the name in the certificate until there is a login.
    user: Option<Arc<str>>,
    has_login: bool,
    has_other_users: bool,
    is_closed: bool,
    /// The number of the interval that `current` covers.
    interval: u32,
    current: LoadCounts,
    previous: LoadCounts,
}

#[derive(Clone, Copy, Debug, Default)]
struct LoadCounts {
    requests: u32,
    writes: u32,
    written_bytes: u64,
}

impl ClientRecord {
    pub(super) fn new(remote: Option<SocketAddr>, name: Option<Arc<str>>, now_ms: u64) -> Self {
        let state = Mutex::new(RecordState { user: name, ..RecordState::default() });
        Self { remote, opened_ms: now_ms, unsent_bytes: AtomicU32::new(0), state }
    }

    /// Returns a number that no other record has while this one exists.
    pub(super) fn id(self: &Arc<Self>) -> usize {
        Arc::as_ptr(self).addr()
    }

    /// Counts an HTTP request or an RPC with these headers.
    pub fn count_request(&self, headers: &HeaderMap) {
        let mut state = self.state.lock();
        if state.library.is_none()
            && let Some(agent) = headers.get(USER_AGENT)
        {
            let agent = &agent.as_bytes()[..agent.len().min(LIBRARY_BYTES_MAX)];
            state.library = Some(String::from_utf8_lossy(agent).into());
        }
        state.count_request(now_ms());
    }

    /// Counts a request on a stream.
    pub(crate) fn count_message(&self) {
        self.state.lock().count_request(now_ms());
    }

    /// Counts a write of `bytes`.
    pub fn count_write(&self, bytes: u64) {
        self.count_write_at(bytes, now_ms());
    }

    pub(super) fn count_write_at(&self, bytes: u64, now_ms: u64) {
        let mut state = self.state.lock();
        state.advance(now_ms);
        state.current.writes = state.current.writes.saturating_add(1);
        state.current.written_bytes = state.current.written_bytes.saturating_add(bytes);
    }

    /// Notes the user of a valid token or password.
    pub fn note_user(&self, name: &str) {
        let mut state = self.state.lock();
        if state.user.as_deref() != Some(name) {
            state.has_other_users |= state.has_login;
            state.user = Some(name.into());
        }
        state.has_login = true;
    }

    /// Sets the bytes that the transport has queued for the client.
    pub fn set_unsent(&self, bytes: usize) {
        self.unsent_bytes.store(u32::try_from(bytes).unwrap_or(u32::MAX), Ordering::Relaxed);
    }

    pub(super) fn close(&self) {
        self.state.lock().is_closed = true;
    }

    /// Returns the client's host, or `None` on a Unix socket.
    pub(super) fn host(&self) -> Option<String> {
        self.remote.map(|remote| remote.ip().to_canonical().to_string())
    }

    /// Describes the connection, which goes to `member`.
    pub(super) fn info(&self, member: &str, now_ms: u64) -> ClientInfo {
        let address = self.remote.map(|it| SocketAddr::new(it.ip().to_canonical(), it.port()));
        let state = self.state.lock();
        ClientInfo {
            member: member.to_owned(),
            address: address.map_or("unix".to_owned(), |address| address.to_string()),
            user: state.user.as_deref().unwrap_or_default().to_owned(),
            has_other_users: state.has_other_users,
            library: state.library.as_deref().unwrap_or_default().to_owned(),
            age_ms: if state.is_closed { 0 } else { now_ms.saturating_sub(self.opened_ms) },
            is_closed: state.is_closed,
        }
    }

    /// Returns the load of the connection in the current period.
    pub(super) fn load(&self, now_ms: u64) -> ClientActivity {
        let mut state = self.state.lock();
        state.advance(now_ms);
        let RecordState { current, previous, .. } = *state;

        let start_ms = period_start_ms(now_ms).max(self.opened_ms);
        ClientActivity {
            period_ms: now_ms.saturating_sub(start_ms).max(PERIOD_MIN_MS),
            requests: u64::from(current.requests) + u64::from(previous.requests),
            writes: u64::from(current.writes) + u64::from(previous.writes),
            written_bytes: current.written_bytes.saturating_add(previous.written_bytes),
            unsent_bytes: self.unsent_bytes.load(Ordering::Relaxed).into(),
            ..ClientActivity::default()
        }
    }
}

impl RecordState {
    fn count_request(&mut self, now_ms: u64) {
        self.advance(now_ms);
        self.current.requests = self.current.requests.saturating_add(1);
    }

    /// Makes `current` cover `now_ms`. Another thread may already have passed a later time.
    fn advance(&mut self, now_ms: u64) {
        let interval = u32::try_from(now_ms / INTERVAL_MS).unwrap_or(u32::MAX);
        if interval <= self.interval {
            return;
        }
        let last = mem::take(&mut self.current);
        self.previous = if interval - 1 == self.interval { last } else { LoadCounts::default() };
        self.interval = interval;
    }
}

/// Returns the time on the clock of all records.
pub(super) fn now_ms() -> u64 {
    static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);
    u64::try_from(ORIGIN.elapsed().as_millis()).unwrap_or(u64::MAX)
}

/// Returns the start of the period that rates cover at `now_ms`.
pub(super) fn period_start_ms(now_ms: u64) -> u64 {
    (now_ms / INTERVAL_MS).saturating_sub(1) * INTERVAL_MS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steady_writer_has_its_rate_at_any_time_and_none_after_it_stops() {
        let record = ClientRecord::new(None, None, 7000);
        for now_ms in (7010..=30_000).step_by(10) {
            record.count_write_at(1, now_ms);
            let load = record.load(now_ms);
            let rate = load.writes * 1000 / load.period_ms;
            assert!(rate == 100 || now_ms < 8000, "{rate} at {now_ms}");
        }
        assert_eq!(record.load(40_000).writes, 0);
    }

    #[test]
    fn only_a_second_login_makes_a_connection_shared() {
        let record = ClientRecord::new(None, Some("certified".into()), 0);
        let user = || {
            let info = record.info("m1", 0);
            (info.user, info.has_other_users)
        };
        assert_eq!(user(), ("certified".to_owned(), false));

        record.note_user("alice");
        record.note_user("alice");
        assert_eq!(user(), ("alice".to_owned(), false));

        record.note_user("bob");
        assert_eq!(user(), ("bob".to_owned(), true));
    }
}
