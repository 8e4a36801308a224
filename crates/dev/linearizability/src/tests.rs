use fastrand::Rng;

use super::RegisterState::{Absent, Value};
use super::*;

fn write(
    called_at: u64,
    returned_at: impl Into<Option<u64>>,
    content: RegisterState,
) -> KeyOperation {
    KeyOperation {
        called_at,
        returned_at: returned_at.into(),
        observed: None,
        writes: Some(content),
    }
}

fn read(called_at: u64, returned_at: u64, content: RegisterState) -> KeyOperation {
    KeyOperation {
        called_at,
        returned_at: Some(returned_at),
        observed: Some(content),
        writes: None,
    }
}

#[test]
fn concurrent_read_sees_either_value_but_never_regresses() {
    let (put, new) = (write(1, 9, Value(1)), read(4, 5, Value(1)));
    assert_eq!(check(&[put, read(2, 3, Absent), new]), Ok(()));
    assert_eq!(
        check(&[put, new, read(6, 7, Absent)]),
        Err(LinearizabilityError::Impossible(read(6, 7, Absent)))
    );
}

#[test]
fn write_without_response_takes_effect_at_most_once() {
    let mut history = vec![write(1, None, Absent), write(2, 3, Value(1)), read(4, 5, Absent)];
    assert_eq!(check(&history), Ok(()));
    history.extend([write(6, 7, Value(2)), read(8, 9, Absent)]);
    assert!(check(&history).is_err());
}

#[test]
fn two_swaps_cannot_replace_the_same_value() {
    let swap = |value| KeyOperation { observed: Some(Value(1)), ..write(3, 4, Value(value)) };
    assert_eq!(check(&[write(1, 2, Value(1)), swap(2)]), Ok(()));
    assert!(check(&[write(1, 2, Value(1)), swap(2), swap(3)]).is_err());
}

/// Models a healed partition, after which all pending requests complete at once.
#[test]
fn many_concurrent_operations_do_not_explode_the_search() {
    let history: Vec<KeyOperation> = (0..100)
        .flat_map(|n| {
            let (value, end) = (Value(n), 1000 - n);
            [write(n, end, value), read(n, end, value), write(n, end, Absent), read(n, end, Absent)]
        })
        .collect();
    assert_eq!(check(&history), Ok(()));
}

/// Brute-force reference checker that tries every order.
fn has_order(left: &[KeyOperation], content: RegisterState) -> bool {
    let Some(deadline) = left.iter().filter_map(|it| it.returned_at).min() else { return true };
    left.iter().enumerate().any(|(at, next)| {
        let rest = [&left[..at], &left[at + 1..]].concat();
        next.called_at <= deadline
            && next.observed.is_none_or(|seen| seen == content)
            && has_order(&rest, next.writes.unwrap_or(content))
    })
}

/// Generates a linearizable history and then randomizes the results of some operations.
fn random_history(rng: &mut Rng) -> Vec<KeyOperation> {
    let (count, slack) = (rng.u64(1..9), rng.u64(1..30));
    let mut content = Absent;
    let operation = |n: u64| {
        let at = 30 + 5 * n;
        let returned_at = (rng.u8(..5) > 0).then(|| at + rng.u64(..slack));
        let writes = [None, None, Some(Absent), Some(Value(n)), Some(Value(n))][rng.usize(..5)];
        let wrong = if rng.bool() { Absent } else { Value(rng.u64(..count)) };
        let seen = if rng.u8(..4) == 0 { wrong } else { content };
        let observed = (returned_at.is_some() && (writes.is_none() || rng.bool())).then_some(seen);
        if returned_at.is_some() || rng.bool() {
            content = writes.unwrap_or(content);
        }
        KeyOperation { called_at: at - rng.u64(..slack), returned_at, observed, writes }
    };
    (0..count).map(operation).collect()
}

#[test]
fn pruned_search_agrees_with_brute_force() {
    const HISTORIES: u64 = 30_000;
    let mut linearizable = 0;
    for seed in 0..HISTORIES {
        let history = random_history(&mut Rng::with_seed(seed));
        let expected = has_order(&history, Absent);
        assert_eq!(check(&history).is_ok(), expected, "seed {seed}: {history:#?}");
        linearizable += u64::from(expected);
    }
    assert!(
        (HISTORIES / 4..HISTORIES * 3 / 4).contains(&linearizable),
        "{linearizable} histories are linearizable"
    );
}
