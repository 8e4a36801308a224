//! Copies the counters of the node and the store into the metrics.

use std::sync::atomic::Ordering;
use std::time::Duration;

use quoin_metrics::{APPLY_KINDS, Metrics};
use quoin_node::{Backlog, TurnCounts};
use quoin_store::{RequestKind, SegmentUsage};

const _: () = assert!(APPLY_KINDS == RequestKind::ALL.len());

/// Records the counters of one turn, which lasted for `took`.
pub(crate) fn record_turn(metrics: &Metrics, counts: TurnCounts, took: Duration) {
    let TurnCounts {
        applied,
        store: tally,
        slow_reads,
        failed_reads,
        retried_writes,
        leases_expired,
    } = counts;

    let store = &metrics.store;
    metrics.consensus.slow_reads.add(slow_reads);
    metrics.consensus.failed_reads.add(failed_reads);
    metrics.consensus.retried_writes.add(retried_writes);
    store.leases_expired.add(leases_expired);
    store.collected.add(tally.collected);
    if applied == 0 {
        return;
    }

    store.puts.add(tally.puts);
    store.put_bytes.add(tally.put_bytes);
    store.deletes.add(tally.deletes);
    store.ranges.add(tally.ranges);
    store.txns.add(tally.txns);
    store.leases_granted.add(tally.granted_ttls_s.len() as u64);
    store.leases_revoked.add(tally.revoked);
    for ttl_s in &tally.granted_ttls_s {
        store.lease_ttl.observe_units(u64::try_from(*ttl_s).unwrap_or(0), 1);
    }

    // Entries are not timed individually, so each gets an equal share of the batch.
    let share = took / u32::try_from(applied).unwrap_or(u32::MAX);
    for kind in RequestKind::ALL {
        for success in [false, true] {
            let count = u64::from(tally.applied(kind, success));
            metrics.consensus.apply[kind as usize][usize::from(success)].observe_n(share, count);
        }
    }
}

/// Records the use of the segment files and the bytes that await a checkpoint.
pub(crate) fn record_storage(metrics: &Metrics, segments: SegmentUsage, backlog: Backlog) {
    let store = &metrics.store;
    store.segment_files.store(segments.files as u64, Ordering::Relaxed);
    store.segment_bytes.store(segments.bytes, Ordering::Relaxed);
    store.segment_live_bytes.store(segments.live_bytes, Ordering::Relaxed);
    store.unwritten_bytes.store(backlog.bytes as u64, Ordering::Relaxed);
    store.unwritten_max_bytes.store(backlog.max_bytes as u64, Ordering::Relaxed);
}
