//! Fuzzes the checkpoint file or its key file, alongside intact history segments.

use std::path::Path;

use bytes::Bytes;
use quoin_api::etcdserverpb::RangeRequest;
use quoin_store::{Checkpoint, LoadedStore, Store, StoredConfState};

use crate::files::with_files;
use crate::input::Input;
use crate::sample::Sample;
use crate::state::State;

pub(crate) const DIR: &str = "/store";
/// Maximum payload of a block. `WHOLE` is the format version of a self-contained checkpoint.
const BLOCK_BYTES: usize = 64 * 1024;
const WHOLE: u8 = 1;
pub(crate) const KEY_FILE: u8 = 3;

/// Loads the input as a checkpoint and reads from it, which may fail but must not panic. A
/// self-contained checkpoint that loads must be unchanged after a restart.
///
/// If the first byte is odd, the rest is the payload, and the target adds block framing and
/// checksums. If it is `KEY_FILE`, the rest is the payload of the sample's key file instead.
pub fn checkpoint(data: &[u8]) {
    let mut input = Input::new(data);
    let (mode, rest) = (input.u8(), input.rest());
    let intact_keys = || Sample::shared().file("keys-").1.clone();
    let [bytes, keys] = match mode {
        KEY_FILE => with_key_file(rest),
        _ if mode % 2 == 1 => [blocks(rest), intact_keys()],
        _ => [rest.to_vec(), intact_keys()],
    };
    let Ok(mut loaded) = load(&bytes, &keys) else { return };
    let view = loaded.store.view();
    let all = RangeRequest {
        key: Bytes::from_static(&[0]),
        range_end: Bytes::from_static(&[0]),
        ..RangeRequest::default()
    };
    drop(view.range(&all));
    view.events_from(view.compact_revision().max(0))
        .expect("the start revision is not compacted")
        .for_each(drop);
    let state = State::of(&view);
    let is_whole = bytes.get(16) == Some(&WHOLE);
    if is_whole {
        let again = restarted(&mut loaded.store, loaded.conf.clone());
        assert_eq!(State::of(&again.store.view()), state);
        assert_eq!(again.conf, loaded.conf);
    }
}

/// Writes a checkpoint of `store`, and loads it.
pub(crate) fn restarted(store: &mut Store, conf: StoredConfState) -> LoadedStore {
    let dir = Path::new(DIR);
    let fs = with_files(dir, []);
    let written = store.checkpoint(conf).write(&fs, dir).expect("in-memory I/O succeeds");
    Checkpoint::load(&fs, dir, written.id).expect("a written checkpoint can be loaded")
}

/// Returns the sample's checkpoint and a key file with `content`, both with the matching digest.
fn with_key_file(content: &[u8]) -> [Vec<u8>; 2] {
    // The last bytes of a key file are a terminator and its digest; a checkpoint has the reverse.
    let rows = &content[..content.len().saturating_sub(5)];
    let digest = crc32c::crc32c(rows).to_le_bytes();
    let index = content_of(&Sample::shared().file("checkpoint-").1);
    let index = [&index[..index.len() - 5], &digest, &[0]].concat();
    [blocks(&index), blocks(&[rows, &[0], &digest].concat())]
}

fn load(bytes: &[u8], keys: &[u8]) -> Result<LoadedStore, quoin_store::CheckpointError> {
    let id = Sample::shared().checkpoint;
    let name = id.to_string();
    let segments = Sample::shared().files.iter().filter(|(name, _)| name.starts_with("segment"));
    let segments = segments.map(|(name, bytes)| (&name[..], &bytes[..]));
    let files = segments.chain([(&name[..], bytes), (&Sample::shared().file("keys-").0[..], keys)]);
    Checkpoint::load(&with_files(Path::new(DIR), files), Path::new(DIR), id)
}

/// Frames `content` as checksummed blocks.
fn blocks(content: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    for payload in content.chunks(BLOCK_BYTES) {
        put_block(&mut out, payload.len(), payload);
    }
    let length = out.len() as u64 + 16;
    put_block(&mut out, 0, &length.to_le_bytes());
    out
}

fn put_block(out: &mut Vec<u8>, length: usize, payload: &[u8]) {
    let offset = crc32c::crc32c(&(out.len() as u64).to_le_bytes());
    let checksum = crc32c::crc32c_append(offset, payload);
    out.extend_from_slice(&(length as u32).to_le_bytes());
    out.extend_from_slice(&checksum.to_le_bytes());
    out.extend_from_slice(payload);
}

/// Strips the block framing from a checkpoint file.
pub(crate) fn content_of(mut file: &[u8]) -> Vec<u8> {
    let mut content = Vec::new();
    while let Some((head, rest)) = file.split_first_chunk::<8>() {
        let length = u32::from_le_bytes([head[0], head[1], head[2], head[3]]) as usize;
        if length == 0 {
            break;
        }
        content.extend_from_slice(&rest[..length]);
        file = &rest[length..];
    }
    content
}

#[cfg(test)]
mod tests {
    use super::*;

    /// If the seeds did not load, the target would never get past the list of key files.
    #[test]
    fn sample_loads_with_a_recomputed_digest() {
        let [index, keys] = with_key_file(&content_of(&Sample::shared().file("keys-").1));
        assert_eq!(index, Sample::shared().file("checkpoint-").1);
        assert!(load(&index, &keys).is_ok());
    }
}
