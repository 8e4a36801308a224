//! Generates v2 requests over a few keys and directories, with unique values and TTLs that
//! sometimes expire during the run.

use bytes::Bytes;
use prost::Message as _;
use quoin_api::etcdserverpb::Request;
use quoin_store::V2Node;

use crate::queue::{SECOND, Time};
use crate::rng::Rng;

/// Start time of a run, in nanoseconds since the Unix epoch. etcd treats expiration times before
/// the year 2000 as unset.
const START_NS: i64 = 1_800_000_000_000_000_000;
const FILES: [&str; 6] = ["/1/a", "/1/b", "/1/dir/a", "/1/dir/b", "/1/dir/sub/a", "/1/queue/a"];
const DIRECTORIES: [&str; 3] = ["/1/dir", "/1/dir/sub", "/1/queue"];
/// TTLs of v2 keys in seconds. The last is longer than any run, so those keys never expire.
const TTL_S: [u64; 5] = [1, 2, 3, 5, 600];

/// A generator of random v2 requests.
#[derive(Debug)]
pub(crate) struct V2Workload {
    rng: Rng,
    written: u64,
}

impl V2Workload {
    pub(crate) fn new(rng: Rng) -> Self {
        Self { rng, written: 0 }
    }

    /// Returns a client's next request. `seen` is the last key that the client observed.
    pub(crate) fn next(&mut self, seen: Option<&V2Node>, now: Time) -> Request {
        let mut request = match self.rng.between(0, 99) {
            0..30 => self.put(),
            30..40 => Request { prev_exist: Some(false), ..self.put() },
            40..50 => Request { prev_exist: Some(true), ..self.put() },
            50..65 => self.compare("PUT", seen),
            65..72 => self.compare("DELETE", seen),
            72..82 => self.delete(),
            82..92 => {
                let path = Bytes::from_static(b"/1/queue");
                Request { method: "POST".to_owned(), path, ..self.put() }
            }
            92..96 => self.directory(),
            _ => Request { method: "QGET".to_owned(), path: self.path(), ..Request::default() },
        };

        let is_write = matches!(request.method.as_str(), "PUT" | "POST");
        if is_write && self.rng.chance(250) {
            let ttl_s = *self.rng.pick(&TTL_S);
            request.expiration = unix_ns(now + ttl_s * SECOND);
            if self.rng.chance(200) {
                request.refresh = Some(true);
                request.val = Bytes::new();
            }
        }
        request
    }

    fn put(&mut self) -> Request {
        self.written += 1;
        let val = Bytes::from(self.written.to_string());
        Request { method: "PUT".to_owned(), path: self.path(), val, ..Request::default() }
    }

    /// Returns a random path: usually a file, sometimes a directory or a path below a file.
    fn path(&mut self) -> Bytes {
        match self.rng.between(0, 19) {
            0 => Bytes::from_static(self.rng.pick(&DIRECTORIES).as_bytes()),
            1 => Bytes::from_static(b"/1/a/below"),
            _ => Bytes::from_static(self.rng.pick(&FILES).as_bytes()),
        }
    }

    fn compare(&mut self, method: &str, seen: Option<&V2Node>) -> Request {
        let mut request = Request { method: method.to_owned(), ..self.put() };
        match seen {
            Some(seen) => {
                request.path = seen.key.clone();
                if self.rng.chance(500) {
                    request.prev_value = seen.value.clone().unwrap_or_default();
                }
                if request.prev_value.is_empty() || self.rng.chance(200) {
                    request.prev_index = seen.modified_index;
                }
            }
            None => request.prev_index = self.rng.between(1, 20),
        }
        request
    }

    fn delete(&mut self) -> Request {
        let is_directory = self.rng.chance(300);
        let path = if is_directory { *self.rng.pick(&DIRECTORIES) } else { *self.rng.pick(&FILES) };
        Request {
            method: "DELETE".to_owned(),
            path: Bytes::from_static(path.as_bytes()),
            dir: self.rng.chance(300),
            recursive: self.rng.chance(500),
            ..Request::default()
        }
    }

    fn directory(&mut self) -> Request {
        let path = Bytes::from_static(self.rng.pick(&DIRECTORIES).as_bytes());
        let prev_exist = *self.rng.pick(&[None, Some(false), Some(true)]);
        Request { method: "PUT".to_owned(), path, dir: true, prev_exist, ..Request::default() }
    }
}

/// Converts simulated time to nanoseconds since the Unix epoch.
pub(crate) fn unix_ns(now: Time) -> i64 {
    START_NS + i64::try_from(now).expect("a run is short") * 1000
}

/// Returns the `SYNC` request with which a leader expires v2 keys according to its own clock.
pub(crate) fn sync(now: Time, ahead_ms: i64) -> Request {
    let time = unix_ns(now) + ahead_ms * 1_000_000;
    Request { method: "SYNC".to_owned(), time, ..Request::default() }
}

/// Encodes `request` as an entry payload with request ID `id`.
pub(crate) fn entry(request: &Request, id: u64) -> Bytes {
    Bytes::from(Request { id, ..request.clone() }.encode_to_vec())
}
