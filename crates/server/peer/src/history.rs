//! Keeps members of different [histories](quoin_api::history) apart.
//!
//! Every request and response between quoin members has the header `X-Quoin-History`, with the
//! applied and the current history of its sender. A conflict is rejected with 412 before any other
//! check, so another history can neither send entries nor report this member as removed.
//!
//! A member learns its history while its streams are open, so each message on them is checked
//! against the history that the peer had when the stream opened.

use hyper::HeaderMap;
use hyper::header::{HeaderName, HeaderValue};
use parking_lot::Mutex;
use quoin_api::history::{HistoryClaim, HistoryId};

/// The one path that is served to other histories, so that both sides can report the conflict.
pub const HISTORY_PATH: &str = "/quoin/history";
/// Response body for a peer of another history.
pub const HISTORY_MISMATCH: &str = "history mismatch";

const HISTORY: HeaderName = HeaderName::from_static("x-quoin-history");

/// The history that this member claims to its peers. It is unknown until the member sets it.
#[derive(Debug, Default)]
pub struct HistoryGate {
    state: Mutex<HistoryGateState>,
}

#[derive(Clone, Copy, Debug, Default)]
struct HistoryGateState {
    claim: HistoryClaim,
    is_isolated: bool,
}

impl HistoryGate {
    /// Sets the member's history.
    pub fn set(&self, claim: HistoryClaim) {
        self.state.lock().claim = claim;
    }

    /// Sets whether the member is kept apart from its own history too, as a copy of it must be.
    pub fn set_isolated(&self, is_isolated: bool) {
        self.state.lock().is_isolated = is_isolated;
    }

    /// Returns whether this member may exchange messages with one of history `other`.
    pub(super) fn admits(&self, other: HistoryId) -> bool {
        !self.claim().current.conflicts_with(other)
    }

    /// Adds this member's history to `headers`, unless it is unknown.
    pub(super) fn add_header(&self, headers: &mut HeaderMap) {
        let claim = self.claim();
        if claim.current == HistoryId::UNKNOWN {
            return;
        }

        let text = format!("{} {}", claim.applied, claim.current);
        let value = HeaderValue::try_from(text).expect("a history ID is a valid header value");
        headers.insert(HISTORY, value);
    }

    fn claim(&self) -> HistoryClaim {
        let HistoryGateState { mut claim, is_isolated } = *self.state.lock();
        if is_isolated {
            // No member has the inverted name, so both sides reject the connection.
            claim.current.name = claim.current.name.map(|name| !name);
        }
        claim
    }
}

/// Returns the history in a peer's headers, which is unknown if they have none.
#[must_use]
pub fn claimed_history(headers: &HeaderMap) -> HistoryClaim {
    let text = headers.get(HISTORY).and_then(|value| value.to_str().ok());
    let mut ids = text.unwrap_or_default().split(' ');
    let mut next_id = || ids.next().and_then(|id| id.parse().ok()).unwrap_or_default();

    let applied = next_id();
    let current = next_id();
    HistoryClaim { applied, current }
}
