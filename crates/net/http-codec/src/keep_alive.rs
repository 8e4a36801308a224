//! HTTP/2 keepalive in both directions, following the rules of grpc-go, which etcd uses.
//!
//! The server sends a PING to an idle client and closes the connection if nothing arrives in time.
//! A client that pings too often is disconnected with `too_many_pings`.

/// GOAWAY debug data for a client that pings too often. gRPC clients match on this exact text.
pub const TOO_MANY_PINGS: &str = "too_many_pings";
/// Number of too-early PINGs that are tolerated before the connection closes.
const STRIKES_MAX: u8 = 2;
/// Minimum interval between PINGs from a client that has no open streams.
const WITHOUT_CALLS_MS: u64 = 2 * 60 * 60 * 1000;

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
pub(crate) struct KeepAlive {
    times: KeepAliveTimes,
    /// Time of the last input from the client.
    heard_ms: u64,
    /// Time of the server's outstanding PING. Cleared by any input.
    asked_ms: Option<u64>,
    /// Time of the client's last PING.
    asked_us_ms: Option<u64>,
    strikes: u8,
    /// Whether the server has sent headers or data since the client's last PING, which resets the
    /// strikes.
    is_forgiven: bool,
}

/// The action that the keepalive timer requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Due {
    Nothing,
    Ask,
    GiveUp,
}

impl KeepAlive {
    pub(crate) fn new(times: KeepAliveTimes, now_ms: u64) -> Self {
        let (asked_ms, asked_us_ms, is_forgiven) = (None, None, false);
        Self { times, heard_ms: now_ms, asked_ms, asked_us_ms, strikes: 0, is_forgiven }
    }

    /// Records that input arrived from the client.
    pub(crate) fn heard(&mut self, now_ms: u64) {
        self.heard_ms = now_ms;
        self.asked_ms = None;
    }

    /// Records that the server sent response headers or data.
    pub(crate) fn answered(&mut self) {
        self.is_forgiven = true;
    }

    /// Records a client PING. Returns false if the client has pinged too often.
    pub(crate) fn asked(&mut self, now_ms: u64, has_calls: bool) -> bool {
        let before_ms = self.asked_us_ms.replace(now_ms);
        if std::mem::take(&mut self.is_forgiven) || self.times.min_time_ms == 0 {
            self.strikes = 0;
            return true;
        }
        let least_ms = if has_calls { self.times.min_time_ms } else { WITHOUT_CALLS_MS };
        if before_ms.is_some_and(|before_ms| now_ms < before_ms.saturating_add(least_ms)) {
            self.strikes += 1;
        }
        self.strikes <= STRIKES_MAX
    }

    /// Returns the earliest time at which [`Self::due`] requires an action.
    pub(crate) fn deadline_ms(&self) -> Option<u64> {
        let interval_ms = self.times.interval_ms?;
        let (from_ms, after_ms) = match self.asked_ms {
            None => (self.heard_ms, interval_ms),
            Some(asked_ms) => (asked_ms, self.times.timeout_ms),
        };
        Some(from_ms.saturating_add(after_ms))
    }

    /// Returns the action that is due at `now_ms`.
    pub(crate) fn due(&mut self, now_ms: u64) -> Due {
        if self.deadline_ms().is_none_or(|deadline_ms| now_ms < deadline_ms) {
            return Due::Nothing;
        }
        if self.asked_ms.is_some() {
            return Due::GiveUp;
        }
        self.asked_ms = Some(now_ms);
        Due::Ask
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMES: KeepAliveTimes =
        KeepAliveTimes { interval_ms: Some(100), timeout_ms: 20, min_time_ms: 5_000 };

    #[test]
    fn idle_client_is_pinged_then_timed_out() {
        let mut state = KeepAlive::new(TIMES, 1_000);
        assert_eq!(state.due(1_099), Due::Nothing);
        assert_eq!(state.due(1_100), Due::Ask);
        assert_eq!(state.due(1_119), Due::Nothing);
        state.heard(1_119);
        assert_eq!(state.deadline_ms(), Some(1_219));
        assert_eq!(state.due(1_219), Due::Ask);
        assert_eq!(state.due(1_239), Due::GiveUp);
        let never = KeepAliveTimes { interval_ms: None, ..TIMES };
        assert_eq!(KeepAlive::new(never, 0).due(u64::MAX), Due::Nothing);
    }

    #[test]
    fn client_that_pings_too_often_is_rejected() {
        // As in etcd: the first PING is free, and the third strike closes the connection.
        let mut state = KeepAlive::new(TIMES, 0);
        let asked = [0, 10, 20, 30].map(|now_ms| state.asked(now_ms, true));
        assert_eq!(asked, [true, true, true, false]);
        let mut state = KeepAlive::new(TIMES, 0);
        for number in 0..10 {
            assert!(state.asked(number * 5_000, true), "{number}");
        }
        // With no open streams, the same rate is too high.
        assert!(state.asked(50_000, false) && state.asked(55_000, false));
        assert!(!state.asked(60_000, false));
        // A response between PINGs resets the strikes.
        let mut state = KeepAlive::new(TIMES, 0);
        for number in 0..100 {
            state.answered();
            assert!(state.asked(number, true));
        }
    }

    #[test]
    fn zero_min_time_allows_any_ping_rate() {
        let mut state = KeepAlive::new(KeepAliveTimes { min_time_ms: 0, ..TIMES }, 0);
        assert!((0..10).all(|now_ms| state.asked(now_ms, false)));
    }
}
