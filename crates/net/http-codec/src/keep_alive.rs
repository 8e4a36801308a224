//! HTTP/2 keepalive in both directions, following the rules of grpc-go, which etcd uses.
//!
//! The server sends a PING to an idle client and closes the connection if nothing arrives in time.
//! A client that pings too often is disconnected with `too_many_pings`.

/// GOAWAY debug data for a client that pings too often. gRPC clients match on this exact text.
pub const TOO_MANY_PINGS: &str = "too_many_pings";
/// Number of too-early PINGs that are tolerated before the connection closes.
const STRIKES_MAX: u8 = 2;
/// Minimum interval between PINGs from a client that has no open streams.
const IDLE_PING_INTERVAL_MS: u64 = 2 * 60 * 60 * 1000;

/// The server's keepalive settings.
#[derive(Clone, Copy, Debug)]
pub struct KeepAliveTimes {
    /// Idle time after which the server pings the client. `None` disables server pings.
    pub interval_ms: Option<u64>,
    /// Time to wait for any input after a ping before closing the connection.
    pub timeout_ms: u64,
    /// Minimum interval between client PINGs. Zero allows any rate, even with no open streams.
    pub min_time_ms: u64,
}

/// The keepalive state of one connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KeepAliveState {
    times: KeepAliveTimes,
    /// Time of the last input from the client.
    last_input_ms: u64,
    /// Time of the server's outstanding PING. Cleared by any input.
    ping_sent_ms: Option<u64>,
    /// Time of the client's last PING.
    client_ping_ms: Option<u64>,
    strikes: u8,
    /// Whether the server has sent headers or data since the client's last PING, which resets the
    /// strikes.
    resets_strikes: bool,
}

/// The action that the keepalive timer requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeepAliveAction {
    Nothing,
    SendPing,
    TimedOut,
}

impl KeepAliveState {
    pub(crate) fn new(times: KeepAliveTimes, now_ms: u64) -> Self {
        let (ping_sent_ms, client_ping_ms, resets_strikes) = (None, None, false);
        Self {
            times,
            last_input_ms: now_ms,
            ping_sent_ms,
            client_ping_ms,
            strikes: 0,
            resets_strikes,
        }
    }

    /// Records that input arrived from the client.
    pub(crate) fn on_input(&mut self, now_ms: u64) {
        self.last_input_ms = now_ms;
        self.ping_sent_ms = None;
    }

    /// Records that the server sent response headers or data.
    pub(crate) fn on_response(&mut self) {
        self.resets_strikes = true;
    }

    /// Records a client PING. Returns false if the client has pinged too often.
    pub(crate) fn allow_ping(&mut self, now_ms: u64, has_calls: bool) -> bool {
        let before_ms = self.client_ping_ms.replace(now_ms);
        if std::mem::take(&mut self.resets_strikes) || self.times.min_time_ms == 0 {
            self.strikes = 0;
            return true;
        }
        let least_ms = if has_calls { self.times.min_time_ms } else { IDLE_PING_INTERVAL_MS };
        if before_ms.is_some_and(|before_ms| now_ms < before_ms.saturating_add(least_ms)) {
            self.strikes += 1;
        }
        self.strikes <= STRIKES_MAX
    }

    /// Returns the earliest time at which [`Self::due`] requires an action.
    pub(crate) fn deadline_ms(&self) -> Option<u64> {
        let interval_ms = self.times.interval_ms?;
        let (from_ms, after_ms) = match self.ping_sent_ms {
            None => (self.last_input_ms, interval_ms),
            Some(ping_sent_ms) => (ping_sent_ms, self.times.timeout_ms),
        };
        Some(from_ms.saturating_add(after_ms))
    }

    /// Returns the action that is due at `now_ms`.
    pub(crate) fn due(&mut self, now_ms: u64) -> KeepAliveAction {
        if self.deadline_ms().is_none_or(|deadline_ms| now_ms < deadline_ms) {
            return KeepAliveAction::Nothing;
        }
        if self.ping_sent_ms.is_some() {
            return KeepAliveAction::TimedOut;
        }
        self.ping_sent_ms = Some(now_ms);
        KeepAliveAction::SendPing
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMES: KeepAliveTimes =
        KeepAliveTimes { interval_ms: Some(100), timeout_ms: 20, min_time_ms: 5_000 };

    #[test]
    fn idle_client_is_pinged_then_timed_out() {
        let mut state = KeepAliveState::new(TIMES, 1_000);
        assert_eq!(state.due(1_099), KeepAliveAction::Nothing);
        assert_eq!(state.due(1_100), KeepAliveAction::SendPing);
        assert_eq!(state.due(1_119), KeepAliveAction::Nothing);
        state.on_input(1_119);
        assert_eq!(state.deadline_ms(), Some(1_219));
        assert_eq!(state.due(1_219), KeepAliveAction::SendPing);
        assert_eq!(state.due(1_239), KeepAliveAction::TimedOut);
        let never = KeepAliveTimes { interval_ms: None, ..TIMES };
        assert_eq!(KeepAliveState::new(never, 0).due(u64::MAX), KeepAliveAction::Nothing);
    }

    #[test]
    fn client_that_pings_too_often_is_rejected() {
        // As in etcd: the first PING is free, and the third strike closes the connection.
        let mut state = KeepAliveState::new(TIMES, 0);
        let allow_ping = [0, 10, 20, 30].map(|now_ms| state.allow_ping(now_ms, true));
        assert_eq!(allow_ping, [true, true, true, false]);
        let mut state = KeepAliveState::new(TIMES, 0);
        for number in 0..10 {
            assert!(state.allow_ping(number * 5_000, true), "{number}");
        }
        // With no open streams, the same rate is too high.
        assert!(state.allow_ping(50_000, false) && state.allow_ping(55_000, false));
        assert!(!state.allow_ping(60_000, false));
        // A response between PINGs resets the strikes.
        let mut state = KeepAliveState::new(TIMES, 0);
        for number in 0..100 {
            state.on_response();
            assert!(state.allow_ping(number, true));
        }
    }

    #[test]
    fn zero_min_time_allows_any_ping_rate() {
        let mut state = KeepAliveState::new(KeepAliveTimes { min_time_ms: 0, ..TIMES }, 0);
        assert!((0..10).all(|now_ms| state.allow_ping(now_ms, false)));
    }
}
