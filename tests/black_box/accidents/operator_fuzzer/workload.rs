//! The clients: writes between the steps and during them, all recorded in the history.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use prost::bytes::Bytes;
use quoin_api::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quoin_api::etcdserverpb::request_op::Request;
use quoin_api::etcdserverpb::{
    CompactionRequest, Compare, DeleteRangeRequest, DeleteRangeResponse, LeaseGrantRequest,
    LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, PutRequest, PutResponse,
    TxnRequest,
};
use quoin_tests::background::Background;
use quoin_tests::blocking::{operation, put_request};
use quoin_tests::rng::Rng;
use tonic::Status;

use super::Verdict;
use super::client::{Client, PREFIX};
use super::history::{History, Lease, Write};
use super::world::{POLL, World};

/// Longer than any sequence, so that no lease expires.
const LEASE_TTL_S: i64 = 600;
/// Every value contains this text, so that bit flips can target values.
pub(crate) const VALUE_MARK: &str = "=value=";

/// Sends a batch of puts, overwrites and deletes to one voter.
pub(crate) fn write_batch(world: &mut World) -> Verdict {
    let at = world.pick_voter();
    write_batch_on(world, at)
}

pub(crate) fn write_batch_on(world: &mut World, at: usize) -> Verdict {
    let mut rng = world.rng.fork();
    let batch = world.unique("batch");
    let mut old = world.history().live();
    // Batches grow, so that a rolled-back log soon passes its former last index.
    let mut remaining = rng.between(3, 12) + 8 * world.step;
    let mut number = 0;
    // A failed write is not repeated: the next attempt continues with another key.
    world.retry(at, "a write", |client| {
        while remaining > 0 {
            number += 1;
            let mut key = Bytes::from(format!("{PREFIX}{batch}/{number}"));
            let padding = "x".repeat(rng.below(200) as usize);
            let text = format!("{batch}/{number}{VALUE_MARK}{padding}");
            let mut value = Some(Bytes::from([text.into_bytes(), large_suffix(number)].concat()));
            if rng.chance(25) && !old.is_empty() {
                key = old.swap_remove(rng.below(old.len() as u64) as usize).key;
                value = value.filter(|_| rng.chance(60));
            }
            write(client, &world.history, Write { key, value, revision: None }, 0)?;
            remaining -= 1;
        }
        Ok(())
    })?;
    let revision = world.history().revision();
    world.note(format!("write up to revision {revision} on {}", world.name(at)));
    Ok(())
}

/// Returns the bytes that make some values large: compressible for one in eight, and random for
/// another.
fn large_suffix(number: u64) -> Vec<u8> {
    let mut rng = Rng::new(number);
    match number % 8 {
        2 => b"compressible ".repeat(150),
        5 => (0..100).flat_map(|_| rng.any().to_le_bytes()).collect(),
        _ => Vec::new(),
    }
}

/// Records a write, sends it, and records the revision of the response.
pub(crate) fn write(
    client: &Client,
    log: &Mutex<History>,
    write: Write,
    lease: i64,
) -> Result<i64, Status> {
    let history = || log.lock().expect("the lock is not poisoned");
    let Write { key, value, .. } = write.clone();
    let position = {
        let mut history = history();
        history.writes.push(write);
        history.writes.len() - 1
    };
    let header = if let Some(value) = value {
        let request = PutRequest { key, value, lease, ..PutRequest::default() };
        client.call::<PutResponse>("KV/Put", &request)?.header
    } else {
        let request = DeleteRangeRequest { key, ..DeleteRangeRequest::default() };
        client.call::<DeleteRangeResponse>("KV/DeleteRange", &request)?.header
    };
    let revision = header.unwrap_or_default().revision;
    history().writes[position].revision = Some(revision);
    Ok(revision)
}

fn new_key(name: &str) -> Write {
    let value = Some(format!("{name}{VALUE_MARK}").into());
    Write { key: format!("{PREFIX}{name}").into(), value, revision: None }
}

/// Runs a step while a client keeps writing. The step must not replace the history.
pub(crate) fn with_traffic(world: &mut World, step: fn(&mut World) -> Verdict) -> Verdict {
    let voters = world.voters();
    let urls: Vec<String> = voters.iter().map(|at| world.nodes[*at].url().to_owned()).collect();
    let (name, history) = (world.unique("traffic"), Arc::clone(&world.history));
    let traffic = Background::spawn(move |running| {
        for (round, url) in urls.iter().cycle().take_while(|_| running.is_on()).enumerate() {
            if let Ok(client) = Client::root(url) {
                let keys = (0..3).map(|number| new_key(&format!("{name}/{round}.{number}")));
                // Ignore errors: the history records each outcome.
                keys.map(|key| write(&client, &history, key, 0)).find(Result::is_err);
            }
            std::thread::sleep(2 * POLL);
        }
    });
    let verdict = step(world);
    traffic.stop();
    verdict
}

/// Grants a lease and attaches a key to it.
pub(crate) fn grant_lease(world: &mut World) -> Verdict {
    let (at, name) = (world.pick_voter(), world.unique("leased"));
    let lease = world.retry(at, "lease grant", |client| {
        let promised_until = Instant::now() + Duration::from_secs(LEASE_TTL_S.unsigned_abs());
        let request = LeaseGrantRequest { ttl: LEASE_TTL_S, id: 0 };
        let LeaseGrantResponse { id, .. } = client.call("Lease/LeaseGrant", &request)?;
        let revision = write(client, &world.history, new_key(&format!("{name}/{id:x}")), id)?;
        Ok(Lease { id, revision, promised_until })
    })?;
    world.history().leases.push(lease);
    world.note(format!("grant lease {:x}", lease.id));
    Ok(())
}

pub(crate) fn renew_leases(world: &mut World) -> Verdict {
    let at = world.pick_voter();
    let mut leases = world.history().leases.clone();
    for lease in &mut leases {
        let (sent, ttl_s) = world.retry(at, "lease keep-alive", |client| {
            let (sent, request) = (Instant::now(), LeaseKeepAliveRequest { id: lease.id });
            let response: LeaseKeepAliveResponse = client.call("Lease/LeaseKeepAlive", &request)?;
            Ok((sent, response.ttl))
        })?;
        if ttl_s != LEASE_TTL_S {
            return Err(format!("the renewal of lease {:x} returns TTL {ttl_s}", lease.id));
        }
        lease.promised_until = sent + Duration::from_secs(ttl_s.unsigned_abs());
    }
    world.history().leases = leases;
    world.note(format!("renew the leases on {}", world.name(at)));
    Ok(())
}

pub(crate) fn compact(world: &mut World) -> Verdict {
    let (at, revision) = (world.pick_voter(), world.history().revision());
    world.note(format!("compact at revision {revision}"));
    let request = CompactionRequest { revision, physical: true };
    world.retry(at, "compaction", |client| match client.send("KV/Compact", &request) {
        Err(status) if status.message().contains("has been compacted") => Ok(()),
        result => result,
    })
}

/// Sends a transaction that makes apply read the value of `compared`, and writes outside the
/// history's keys.
pub(crate) fn compare_value(client: &Client, compared: &Write) -> Result<(), Status> {
    let compare = Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Value.into(),
        key: compared.key.clone(),
        target_union: compared.value.clone().map(TargetUnion::Value),
        ..Compare::default()
    };
    let success = vec![operation(Request::RequestPut(put_request("/compared", "")))];
    client.send("KV/Txn", &TxnRequest { compare: vec![compare], success, failure: Vec::new() })
}
