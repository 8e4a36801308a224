//! Anonymizes keys by replacing each path segment with a number. Equal segments get equal numbers.

use std::collections::BTreeMap;

use crate::{ClientStats, CtlTarget, Observed};

/// The conventional separator between key segments.
const SEPARATOR: u8 = b'/';

impl Observed {
    /// Returns the observation with every key anonymized, and without the user's settings and the
    /// clients' names.
    pub(crate) fn anonymized(mut self) -> Self {
        self.target = CtlTarget::default();

        let mut names = KeyAnonymizer::default();
        let hot = self.writes.as_mut().and_then(|writes| writes.hot.as_mut());
        if let Some(hot) = hot {
            hot.prefix = names.anonymize(&hot.prefix);
            hot.client.clear();
        }
        if let Some(ClientStats { busiest, most_connected, stalled, .. }) = &mut self.clients {
            for client in stalled.iter_mut().chain([busiest, most_connected]) {
                "a client".clone_into(&mut client.name);
            }
        }
        for value in self.values.iter_mut().flat_map(|values| &mut values.largest) {
            value.key = names.anonymize(&value.key);
        }
        self
    }
}

/// The number assigned to each key segment seen so far.
#[derive(Default)]
struct KeyAnonymizer(BTreeMap<Vec<u8>, usize>);

impl KeyAnonymizer {
    /// Returns `key` with each segment replaced by its number.
    fn anonymize(&mut self, key: &[u8]) -> Vec<u8> {
        let parts = key.split(|byte| *byte == SEPARATOR).map(|part| {
            if part.is_empty() {
                return String::new();
            }
            let next = self.0.len() + 1;
            self.0.entry(part.to_vec()).or_insert(next).to_string()
        });
        parts.collect::<Vec<String>>().join("/").into_bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_segments_get_equal_numbers() {
        let mut names = KeyAnonymizer::default();
        assert_eq!(names.anonymize(b"/secrets/bob/token"), b"/1/2/3");
        assert_eq!(names.anonymize(b"/secrets/alice/"), b"/1/4/");
        assert_eq!(names.anonymize(b"bob"), b"2");
        assert_eq!(names.anonymize(b""), b"");
    }
}
