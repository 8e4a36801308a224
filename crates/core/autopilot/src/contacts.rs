//! The peer URLs that a node has recently heard of, beyond the configured ones.
//!
//! Nodes learn of each other from probes in both directions and from each other's contacts. A node
//! that is missing from a stale DNS response is thus still found. Only nodes that respond are
//! passed on, so a dead address is forgotten everywhere.

use std::collections::{BTreeMap, BTreeSet};

use crate::PilotSettings;
use crate::report::{Profile, Report};

/// Maximum number of remembered URLs. Any client of the peer port can introduce one.
const CONTACTS_MAX: usize = 64;

#[derive(Debug, Default)]
pub(crate) struct Contacts {
    /// The time at which each URL was last heard of.
    heard_ms: BTreeMap<String, u64>,
    /// The nodes that responded in the last round.
    responding: BTreeSet<String>,
}

impl Contacts {
    /// Remembers the first of a node's URLs.
    pub(crate) fn add(&mut self, urls: &[String], now_ms: u64) {
        if let Some(url) = urls.first()
            && (self.heard_ms.len() < CONTACTS_MAX || self.heard_ms.contains_key(url))
        {
            self.heard_ms.insert(url.clone(), now_ms);
        }
    }

    /// Learns from the responses of one round, and forgets old URLs.
    pub(crate) fn update<'a>(
        &mut self,
        reports: impl Iterator<Item = &'a Report>,
        settings: &PilotSettings,
        now_ms: u64,
    ) {
        self.heard_ms.retain(|_, heard_ms| now_ms.saturating_sub(*heard_ms) < settings.memory_ms());
        self.responding.clear();
        for report in reports {
            self.add(&report.profile.peer_urls, now_ms);
            self.responding.extend(report.profile.peer_urls.first().cloned());
            report.contacts.chunks(1).for_each(|url| self.add(url, now_ms));
            for seat in report.member().iter().flat_map(|state| &state.seats) {
                self.add(&seat.peer_urls, now_ms);
            }
        }
    }

    pub(crate) fn responding(&self) -> Vec<String> {
        self.responding.iter().cloned().collect()
    }

    /// Returns the configured and the remembered URLs, except the node's own.
    pub(crate) fn targets(&self, settings: &PilotSettings, own: &Profile) -> BTreeSet<String> {
        let urls = settings.peers.iter().chain(self.heard_ms.keys());
        urls.filter(|url| !own.peer_urls.contains(url)).cloned().collect()
    }
}
