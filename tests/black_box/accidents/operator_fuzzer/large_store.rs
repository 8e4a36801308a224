//! Loads enough data for a member to write every kind of store file.
//!
//! The large and the compressible values are part of the history. The filler keys are not, but the
//! history's keys share the key files with them.

use prost::bytes::Bytes;
use quoin_api::etcdserverpb::TxnRequest;
use quoin_tests::blocking::put_all;
use quoin_tests::rng::Rng;
use tonic::Status;

use super::client::PREFIX;
use super::files::{self, text};
use super::history::Write;
use super::workload::{self, VALUE_MARK};
use super::world::{World, wait_for};
use super::{Verdict, check};

/// Flags whose small values would reject the load, or checkpoint before a WAL segment is full.
pub(crate) const OMITTED_FLAGS: &[&str] =
    &["max-txn-ops", "max-request-bytes", "quota-backend-bytes", "snapshot-count"];

/// A checkpoint writes a key file for more than 65,536 records.
const FILLER_TXNS: usize = 1100;
const TXN_PUTS: usize = 128;
/// A dictionary is trained on 1 MiB of values.
const COMPRESSIBLE_VALUES: usize = 60;
/// This many random values fill a WAL segment of 64 MB.
const RANDOM_VALUES: usize = 70;
const RANDOM_BYTES: usize = 1_000_000;
/// With this memory budget, a checkpoint is due after 128 MiB, which include a whole WAL segment.
const LARGE_BUDGET: &str = "268435456";

pub(crate) fn load(world: &mut World) -> Verdict {
    check::all_serve(world)?;
    for txn in 0..FILLER_TXNS / 100 {
        world.retry(0, "the filler keys", |client| {
            (0..100).try_for_each(|at| client.send("KV/Txn", &filler(txn * 100 + at)))
        })?;
    }
    let mut rng = world.rng.fork();
    let words: Vec<String> = (0..50).map(|_| format!("{:x} ", rng.any())).collect();
    for _ in 0..COMPRESSIBLE_VALUES {
        let value: String = (0..1500).map(|_| rng.pick(&words).as_str()).collect();
        put(world, format!("{VALUE_MARK}{value}").into())?;
    }
    let pool = random_bytes(&mut rng, RANDOM_BYTES + 3 * RANDOM_VALUES);
    let mut values = (0..3 * RANDOM_VALUES).map(|at| pool.slice(at..at + RANDOM_BYTES));
    values.by_ref().take(RANDOM_VALUES).try_for_each(|value| put(world, value))?;
    check::all_serve(world)?;
    if has_every_file_kind(world).is_ok() {
        return Ok(());
    }
    // A checkpoint waits only a few seconds for the WAL to seal a segment. Below about 10 MB/s,
    // checkpoints split every segment, and copy its values instead of linking it.
    world.kill_all();
    world.note("restart with a larger memory budget");
    for at in 0..world.nodes.len() {
        world.nodes[at].config.settings.push(("memory-budget-bytes", LARGE_BUDGET.to_owned()));
        world.start_unchanged(at);
    }
    values.try_for_each(|value| put(world, value))?;
    wait_for("the checkpoint after the load", || has_every_file_kind(world))
}

fn has_every_file_kind(world: &World) -> Result<(), Status> {
    let paths = files::list(world.nodes[0].data_dir());
    let is_missing = |kind: &&str| !paths.iter().any(|path| text(path).contains(kind));
    let missing = ["/values-", "/keys-"].into_iter().find(is_missing);
    missing.map_or(Ok(()), |kind| Err(Status::not_found(format!("no {kind} file"))))
}

fn filler(number: usize) -> TxnRequest {
    put_all((0..TXN_PUTS).map(|at| (format!("/filler/{number}/{at}"), Vec::new())))
}

fn random_bytes(rng: &mut Rng, length: usize) -> Bytes {
    (0..length.div_ceil(8)).flat_map(|_| rng.any().to_le_bytes()).collect()
}

/// Writes `value` to a new key. Each attempt uses another key, as the history requires.
fn put(world: &mut World, value: Bytes) -> Verdict {
    let (name, mut attempt) = (world.unique("large"), 0);
    world.retry(0, "a large write", |client| {
        attempt += 1;
        let key = format!("{PREFIX}{name}/{attempt}").into();
        let write = Write { key, value: Some(value.clone()), revision: None };
        workload::write(client, &world.history, write, 0).map(drop)
    })
}
