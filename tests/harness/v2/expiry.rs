//! Checks that keys with a TTL expire in the same order on both servers.
//!
//! Each server's expiry timing varies by up to half a second. These keys therefore live in their
//! own subtree, nothing else is modified while they exist, and the servers are compared once all
//! have expired. No key may expire while others are still being created, so keys that expire
//! immediately are created last, and an episode whose setup exceeds [`STALL`] is reported as
//! stalled.

use std::time::{Duration, Instant};

use crate::http::Request;
use crate::rng::Rng;
use crate::v2::keys::{EXPIRING, KEYS};
use crate::v2::server_pair::V2ServerPair;
use crate::wait;

/// The shortest TTL in seconds, apart from keys that expire immediately.
const SHORTEST_TTL_S: u64 = 2;
/// Time limit for creating the keys; beyond it, some may already have expired.
const STALL: Duration = Duration::from_millis(1_500);

/// The result of an expiry episode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Episode {
    /// All keys expired, identically on both servers.
    Compared,
    /// The machine was too slow, so the servers' states may have diverged.
    Stalled,
}

/// Creates keys with TTLs, waits until they expire, and compares the resulting events. Other keys
/// may exist outside the subtree.
///
/// # Errors
/// Describes the first difference.
pub fn episode(twins: &mut V2ServerPair, rng: &mut Rng) -> Result<Episode, String> {
    let root = format!("{KEYS}/{EXPIRING}");
    let begin = |twins: &mut V2ServerPair| -> Result<u64, String> {
        twins.send(&Request::new("DELETE", &format!("{root}?recursive=true")))?;
        let kept = twins.send(&Request::new("PUT", &format!("{root}/kept?dir=true")))?;
        twins
            .wait(&Request::new("GET", &format!("{root}?wait=true&recursive=true&stream=true")))?;
        kept.head.number("X-Etcd-Index").ok_or_else(|| "no X-Etcd-Index".to_owned())
    };
    let first = begin(twins)?;
    let started = Instant::now();
    for _ in 0..rng.between(3, 14) {
        twins.send(&step(rng, &root))?;
    }
    if started.elapsed() > STALL {
        return Ok(Episode::Stalled);
    }
    if rng.chance(40) {
        // A TTL of 10^10 seconds overflows to a time before 1970, which means "no expiry" for a new
        // key and "already expired" for an existing one.
        let ttl = *rng.pick(&["0", "18446744073709551615", "10000000000"]);
        let exists = *rng.pick(&["", "&prevExist=true", "&dir=true"]);
        let key = name(rng);
        twins.send(&Request::new("PUT", &format!("{root}/{key}?ttl={ttl}{exists}")))?;
    }
    wait_until_expired(twins, &root)?;
    twins.send(&Request::new("GET", &format!("{root}?recursive=true&sorted=true")))?;
    let last = twins.send(&Request::new("GET", &root))?.head.number("X-Etcd-Index");
    // Replay every event of the episode, including those that do not notify watchers.
    for index in first..=last.unwrap_or(first) {
        let target = format!("{KEYS}/?wait=true&recursive=true&waitIndex={index}");
        twins.wait(&Request::new("GET", &target))?;
        twins.watches.settle()?;
    }
    Ok(Episode::Compared)
}

/// Polls until no key has a TTL. Both servers get the same number of polls, because reads count in
/// their statistics.
fn wait_until_expired(twins: &mut V2ServerPair, root: &str) -> Result<(), String> {
    let request = Request::new("GET", &format!("{root}?recursive=true"));
    wait::try_until_ok("the keys have expired", || {
        let (one, two) = twins.send_both(&request)?;
        let texts = format!("\nreference: {}\nsubject:   {}", one.text(), two.text());
        if texts.contains("\"expiration\"") { Err(texts) } else { Ok(()) }
    })
}

fn name(rng: &mut Rng) -> String {
    (*rng.pick(&["k1", "k2", "k3", "d1", "d2", "d1/k1", "d1/k2", "d1/e/k1", "d2/k1"])).to_owned()
}

fn step(rng: &mut Rng, root: &str) -> Request {
    let ttl = SHORTEST_TTL_S + rng.below(2);
    let target = format!("{root}/{}", name(rng));
    match rng.below(20) {
        0..8 => Request::new("PUT", &target).form(&format!("value={ttl}&ttl={ttl}")),
        8..11 => Request::new("PUT", &target).form(&format!("dir=true&ttl={ttl}")),
        11 => Request::new("PUT", &target).form("value=kept"),
        12 => Request::new("PUT", &target).form("value=kept&ttl=&prevExist=true"),
        13 => Request::new("PUT", &target).form(&format!("ttl={ttl}&prevExist=true&dir=true")),
        14 | 15 => {
            Request::new("PUT", &target).form(&format!("ttl={ttl}&refresh=true&prevExist=true"))
        }
        16 => Request::new("PUT", &target).form(&format!("ttl={ttl}&refresh=true")),
        17 => Request::new("POST", &target).form(&format!("value=queued&ttl={ttl}")),
        18 => Request::new("PUT", &target).form(&format!("value=5&prevValue=2&ttl={ttl}")),
        _ => Request::new("DELETE", &format!("{target}?recursive={}", rng.chance(50))),
    }
}
