//! An independent cross-check of [`checker`](crate::checker): searches, per key, for a
//! linearization of the operations that the clients observed. It relies neither on the members'
//! history nor on revisions increasing.

use std::collections::BTreeMap;

use quoin_linearizability::{self as linearizability, RegisterState};

use crate::history::{Call, Operation, Outcome, Seen};

/// Returns a message for each key whose operations are not linearizable.
pub fn violations(operations: &[Operation]) -> Vec<String> {
    let mut numbers: BTreeMap<&str, u64> = BTreeMap::new();
    let mut number = |value| {
        let next = numbers.len() as u64;
        RegisterState::Value(*numbers.entry(value).or_insert(next))
    };
    let mut keys: BTreeMap<&str, Vec<linearizability::KeyOperation>> = BTreeMap::new();
    for Operation { call, called_at, outcome, .. } in operations {
        let (returned_at, found) = match outcome {
            Outcome::Unknown => (None, None),
            Outcome::Done { returned_at, seen: Seen::Changed, .. } => (Some(*returned_at), None),
            Outcome::Done { returned_at, seen: Seen::Found(entry), .. } => {
                let content =
                    entry.as_ref().map_or(RegisterState::Absent, |it| number(&it.value[..]));
                (Some(*returned_at), Some(content))
            }
        };
        let mut push = |key, sees, writes| {
            let called_at = *called_at;
            let operation =
                linearizability::KeyOperation { called_at, returned_at, observed: sees, writes };
            keys.entry(key).or_default().push(operation);
        };
        match (call, found) {
            (Call::Put { key, value }, _) => push(key, None, Some(number(value))),
            (Call::Delete { key }, None) => push(key, None, Some(RegisterState::Absent)),
            (Call::Swap { key, twin, modified, value }, None) => {
                push(key, (*modified == 0).then_some(RegisterState::Absent), Some(number(value)));
                if twin != key {
                    push(twin, None, Some(number(value)));
                }
            }
            (Call::Get { key } | Call::Delete { key } | Call::Swap { key, .. }, _) => {
                push(key, found, None);
            }
        }
    }
    let failures = keys.iter().filter_map(|(key, operations)| {
        let failure = linearizability::check(operations).err()?;
        Some(format!("no order is found for {key}: {failure:?}"))
    });
    failures.collect()
}
