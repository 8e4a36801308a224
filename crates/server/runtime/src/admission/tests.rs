use std::assert_matches;

use quoin_api::etcdserverpb::{PutRequest, TxnRequest};

use super::*;

/// Each write is a (connection, sequence number) pair.
type Numbered = AdmissionController<(u64, usize)>;

/// Returns a controller whose window is filled by one write, and that write's ticket.
fn full(now: Instant) -> (Numbered, AdmissionTicket) {
    let mut admission = AdmissionController::new(now);
    match admission.offer((0, 0), WriteDemand::default(), 1 << 30) {
        AdmissionDecision::Admitted(_, ticket) => (admission, ticket),
        other => panic!("an empty window admits any write: {other:?}"),
    }
}

/// Offers `count` writes from one connection and returns how many were queued.
fn offer(admission: &mut Numbered, flow: u64, count: usize, bytes: usize) -> usize {
    let demand = WriteDemand { flow: FlowId(flow), operations: 1 };
    let verdicts = (0..count).map(|number| admission.offer((flow, number), demand, bytes));
    verdicts.filter(|verdict| matches!(verdict, AdmissionDecision::Queued)).count()
}

fn admit(admission: &mut Numbered) -> Vec<(u64, usize)> {
    std::iter::from_fn(|| admission.admit_next()).map(|(write, _)| write).collect()
}

/// A single put must not wait behind another connection's flood.
#[test]
fn connections_share_the_window_by_cost_and_keep_their_order() {
    let (mut admission, ticket) = full(Instant::now());
    offer(&mut admission, 1, 10_000, 10);
    offer(&mut admission, 2, 100, 31 * BYTES_PER_UNIT);
    assert_eq!(admit(&mut admission), []);
    admission.release(ticket);
    assert_eq!(offer(&mut admission, 3, 1, 10), 1, "a new write does not bypass the queues");
    let admitted = admit(&mut admission);
    assert_eq!(admitted[QUANTUM as usize], (3, 0));
    for (flow, count) in [(1, 1024), (2, 32)] {
        let numbers = admitted.iter().filter(|write| write.0 == flow).map(|write| write.1);
        assert!(numbers.eq(0..count), "{flow}: {admitted:?}");
    }
}

#[test]
fn flooding_connection_is_rejected_before_others() {
    for (bytes, max) in [(1, WAITING_MAX), (1 << 20, WAITING_BYTES_MAX >> 20)] {
        let (mut admission, _) = full(Instant::now());
        assert_eq!(offer(&mut admission, 1, 2 * max, bytes), max);
        let others = (2..max as u64).map(|flow| offer(&mut admission, flow, 1, bytes));
        assert_eq!(others.sum::<usize>(), max / 8);
    }
}

#[test]
fn writes_are_rejected_only_when_memory_runs_short() {
    let memory = MemoryBudget::new(120 << 20);
    let (mut admission, _) = full(Instant::now());
    admission.fit(memory, 10 << 20);
    assert_eq!(offer(&mut admission, 1, 40, 1 << 20), 40);

    admission.fit(memory, 75 << 20);
    assert_eq!(offer(&mut admission, 1, 40, 1 << 20), 5);

    admission.fit(memory, 200 << 20);
    assert_eq!(offer(&mut admission, 2, 1, 1 << 20), 0);
    assert_eq!(offer(&mut admission, 2, 1, 10), 1, "a flood does not lock out small writes");
}

#[test]
fn lost_writes_leave_the_window_and_queued_writes_expire() {
    let now = Instant::now();
    let (mut admission, lost) = full(now);
    offer(&mut admission, 1, WINDOW as usize + 5, 10);
    for (epochs, admitted) in [(1, 0), (2, WINDOW as usize)] {
        assert_eq!(admission.tick(now + EPOCH * epochs), []);
        assert_eq!(admit(&mut admission).len(), admitted);
    }
    admission.release(lost);
    assert_eq!(admit(&mut admission), [], "an expired ticket is not released twice");
    assert_eq!(admission.tick(now + WAIT_MAX).len(), 5);
    assert_eq!((admission.waiting, admission.waiting_bytes, admission.schedule.len()), (0, 0, 0));
}

/// After `completed` windows no write completes, as during a long sync. Returns the writes of 1 MiB
/// that enter at each tick.
fn admitted_per_tick(memory: MemoryBudget, completed: usize) -> Vec<usize> {
    let now = Instant::now();
    let (mut admission, mut ticket) = full(now);
    for _ in 0..completed {
        admission.release(ticket);
        ticket = admission.window.enter(WINDOW as u32);
    }
    admission.fit(memory, 0);
    offer(&mut admission, 1, 100, (1 << 20) - BYTES_PER_UNIT);

    let admit_at = |tick| {
        admission.tick(now + EPOCH / 20 * tick);
        admit(&mut admission).len()
    };
    (1..=6).map(admit_at).collect()
}

#[test]
fn large_writes_get_more_windows_while_commits_are_slow() {
    assert_eq!(admitted_per_tick(MemoryBudget::UNLIMITED, 9), [0, 4, 4, 4, 0, 0]);
    assert_eq!(admitted_per_tick(MemoryBudget::new(512 << 20), 9), [0, 4, 0, 0, 0, 0]);
    assert_eq!(admitted_per_tick(MemoryBudget::new(256 << 20), 9), [0; 6]);
}

/// On a disk that is hung or has little bandwidth, small writes would wait behind them.
#[test]
fn large_writes_get_no_more_windows_than_have_completed() {
    assert_eq!(admitted_per_tick(MemoryBudget::UNLIMITED, 0), [0; 6]);
    assert_eq!(admitted_per_tick(MemoryBudget::UNLIMITED, 2), [0, 4, 0, 0, 0, 0]);
}

#[test]
fn write_stays_queued_while_others_complete() {
    let now = Instant::now();
    let (mut admission, ticket) = full(now);
    offer(&mut admission, 1, 1, 10);
    admission.tick(now + EPOCH);
    admission.release(ticket);
    assert_eq!(admission.tick(now + WAIT_MAX), []);
    assert_eq!(admission.tick(now + WAIT_MAX + EPOCH), [(1, 0)]);
}

#[test]
fn transaction_costs_its_longer_branch() {
    let txn = |request: Request, success, failure| {
        let branch = |count| vec![RequestOp { request: Some(request.clone()) }; count];
        let (success, failure) = (branch(success), branch(failure));
        Request::RequestTxn(TxnRequest { compare: Vec::new(), success, failure })
    };
    let nested = txn(txn(Request::RequestPut(PutRequest::default()), 5, 1), 2, 3);
    assert_eq!(WriteDemand::of(&nested, None).cost(2 * BYTES_PER_UNIT), 17);
}

#[test]
fn write_outwaits_a_slow_checkpoint() {
    let now = Instant::now();
    let mut admission = Numbered::new(now);
    admission.set_delay(WriteDelay::All);
    assert_eq!(offer(&mut admission, 1, 1, 10), 1);
    assert_eq!(admission.tick(now + 3 * WAIT_MAX), []);
    assert_eq!(admit(&mut admission), []);

    admission.set_delay(WriteDelay::None);
    assert_eq!(admission.tick(now + 3 * WAIT_MAX + EPOCH), [], "it may wait for the window too");
    assert_eq!(admit(&mut admission), [(1, 0)]);
}

#[test]
fn write_does_not_outwait_a_hung_checkpoint() {
    let now = Instant::now();
    let mut admission = Numbered::new(now);
    admission.set_delay(WriteDelay::Large);
    offer(&mut admission, 1, 1, BULK_BYTES_MIN);
    assert_eq!(admission.tick(now + BUSY_WAIT_MAX), [(1, 0)]);
}

#[test]
fn small_writes_pass_delayed_writes_of_other_connections_only() {
    let mut admission = Numbered::new(Instant::now());
    admission.set_delay(WriteDelay::Large);
    offer(&mut admission, 1, 1, BULK_BYTES_MIN);
    let demand = WriteDemand { flow: FlowId(1), operations: 1 };
    assert_matches!(admission.offer((1, 1), demand, 10), AdmissionDecision::Queued);
    offer(&mut admission, 2, 1, 1 << 20);
    offer(&mut admission, 3, 40, BULK_BYTES_MIN - 1);
    assert!(admit(&mut admission).into_iter().eq((0..40).map(|number| (3, number))));
    admission.set_delay(WriteDelay::None);
    let admitted = admit(&mut admission);
    assert_eq!(admitted, [(1, 0), (1, 1), (2, 0)]);
}
