//! Fuzzes applying log entries to the store.

use bytes::Bytes;
use quoin_api::error::Error;
use quoin_api::raftpb::ConfChange;
use quoin_store::{Applied, EntryData, EntryReply, Fatal, LeaseChange, Store};

use crate::checkpoint::restarted;
use crate::input::Input;
use crate::state::State;

/// Number of entries after which one of the two stores restarts from a checkpoint.
const ENTRIES_PER_RESTART: u64 = 8;
/// Records examined per garbage collection step.
const COLLECT_STEP: usize = 64;

/// Applies the input as entries to two stores, one of which collects garbage eagerly and
/// periodically restarts from a checkpoint. Both must return the same replies and fatal errors, and
/// finish in the same state.
///
/// Each entry is a kind byte followed by a length-prefixed payload. The entry is a membership
/// change if `kind % 4 == 3`.
pub fn apply(data: &[u8]) {
    let mut input = Input::new(data);
    let (mut steady, mut restless) = (Store::new(), Store::new());
    while !input.is_empty() {
        let (kind, entry) = (input.u8(), Bytes::copy_from_slice(input.bytes()));
        let one = apply_next(&mut steady, kind, &entry);
        let other = apply_next(&mut restless, kind, &entry);
        assert_eq!(one, other);
        let (one, other) = (steady.take_compaction(), restless.take_compaction());
        let hash = |compaction: Option<quoin_store::CompactionHash>| {
            compaction.map(|compaction| compaction.compute().expect("the state is in memory"))
        };
        assert_eq!(hash(one), hash(other));
        while restless.collect(COLLECT_STEP) {}
        if restless.applied().index % ENTRIES_PER_RESTART == 0 {
            let conf = restless.view().conf();
            restless = restarted(&mut restless, conf).store;
        }
    }
    let (one, other) = (steady.view(), restless.view());
    assert_eq!(State::of(&one).expect("in memory"), State::of(&other).expect("in memory"));
}

/// The effects of applying an entry, including its reply.
#[derive(Debug, PartialEq)]
struct Did {
    /// The ID that matches the reply to its waiting request.
    request_id: u64,
    reply: Result<EntryReply, Error>,
    conf_change: Option<Box<ConfChange>>,
    lease_change: Option<LeaseChange>,
}

/// Applies `entry` at the next index.
fn apply_next(store: &mut Store, kind: u8, entry: &Bytes) -> Result<Did, Fatal> {
    let index = store.applied().index + 1;
    let data = match kind % 4 {
        3 => EntryData::ConfChange(entry),
        _ => EntryData::Normal(entry),
    };
    let applied = store.apply_for(index, 1, data, |_| true)?;
    let reply = applied.reply();
    let Applied { request_id, conf_change, lease_change, .. } = applied;
    Ok(Did { request_id, reply, conf_change, lease_change })
}
