//! Kills a sole member at random moments, under a saturating load of mixed sizes. It must start
//! from its own files each time, with every write that it has acknowledged.
//!
//! `SOLE_MEMBER_KILLS` sets the number of kills.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use prost::bytes::Bytes;
use quoin_tests::background::Background;
use quoin_tests::blocking::{BlockingClient, get_request, put_request};
use quoin_tests::cluster::Cluster;
use quoin_tests::rng::Rng;
use quoin_tests::{programs, rpc, wait};

const WRITERS: usize = 24;
const VALUE_BYTES_MAX: u64 = 1_200_000;

/// A client that overwrites one key. The key's version counts its writes, so none is lost unseen.
struct Writer {
    key: String,
    rng: Rng,
    /// Incompressible bytes, of which each value is a part.
    source: Bytes,
    /// The version and the value after the last acknowledged write.
    version: i64,
    value: Bytes,
    /// The value of a later write, which got no response.
    unacknowledged: Option<Bytes>,
}

impl Writer {
    fn new(number: usize, rng: Rng, source: Bytes) -> Self {
        let key = format!("key/{number}");
        Self { key, rng, source, version: 0, value: Bytes::new(), unacknowledged: None }
    }

    /// Writes until a put fails, and counts the others in `acknowledged`.
    async fn write(mut self, url: String, acknowledged: Arc<AtomicU64>) -> Self {
        let mut client = rpc::kv(rpc::channel(&url, wait::DEADLINE));
        while self.unacknowledged.is_none() {
            let value = self.next_value();
            if client.put(put_request(&self.key, &value)).await.is_ok() {
                self.version += 1;
                self.value = value;
                acknowledged.fetch_add(1, Ordering::Relaxed);
            } else {
                self.unacknowledged = Some(value);
            }
        }
        self
    }

    fn next_value(&mut self) -> Bytes {
        let bytes_max = *self.rng.pick(&[100, 100, 100, 4_000, 4_000, 60_000, VALUE_BYTES_MAX]);
        let length = self.rng.below(bytes_max) as usize;
        let start = self.rng.below(VALUE_BYTES_MAX) as usize;
        self.source.slice(start..start + length)
    }

    /// Asserts that the key has all acknowledged writes, and at most the one after them.
    fn check(&mut self, client: &BlockingClient, kill: usize) {
        let mut response =
            wait::until_ok("a read succeeds", || client.range(get_request(&self.key)));
        let found = response.kvs.pop().unwrap_or_default();
        if let Some(value) = self.unacknowledged.take()
            && found.version == self.version + 1
        {
            self.version += 1;
            self.value = value;
        }

        assert_eq!(found.version, self.version, "{} after kill {kill}", self.key);
        assert!(found.value == self.value, "{} has another value after kill {kill}", self.key);
    }
}

/// Kills the member once `writers` have made `writes` writes, while they continue.
fn kill_under_load(cluster: &mut Cluster, writers: Vec<Writer>, writes: u64) -> Vec<Writer> {
    let url = cluster.endpoints().remove(0);
    let acknowledged = Arc::new(AtomicU64::new(0));
    let counter = Arc::clone(&acknowledged);
    let load = Background::spawn_async(async move |_| {
        let tasks = writers.into_iter().map(|it| it.write(url.clone(), Arc::clone(&counter)));
        tasks.collect::<tokio::task::JoinSet<_>>().join_all().await
    });

    wait::until("the writes are acknowledged", || acknowledged.load(Ordering::Relaxed) >= writes);
    cluster.kill(0);
    load.stop()
}

#[test]
fn sole_member_starts_with_every_acknowledged_write() {
    let kills = programs::repetitions("SOLE_MEMBER_KILLS", 5, 300);
    let mut rng = Rng::new(Rng::seed_of_run("kills"));
    let source = Bytes::from(rng.bytes(2 * VALUE_BYTES_MAX as usize));
    let mut writers =
        Vec::from_iter((0..WRITERS).map(|n| Writer::new(n, rng.fork(), source.clone())));
    let mut cluster = Cluster::start(&programs::subject_etcd(), 1, "kills");

    for kill in 1..=kills {
        writers = kill_under_load(&mut cluster, writers, 1 + rng.below(150));
        // Sometimes the next process is killed too, while it starts.
        if rng.chance(10) {
            cluster.spawn(0);
            std::thread::sleep(Duration::from_millis(rng.below(300)));
            cluster.kill(0);
        }

        cluster.start_all().unwrap_or_else(|error| panic!("kill {kill}: {error}"));
        assert_eq!(cluster.logged_repair(0), None, "kill {kill}");
        let client = cluster.members[0].client();
        writers.iter_mut().for_each(|writer| writer.check(&client, kill));

        if rng.chance(20) {
            client.compact().expect("a compaction");
        }
        println!("kill {kill}: {} writes", writers.iter().map(|it| it.version).sum::<i64>());
    }
}
