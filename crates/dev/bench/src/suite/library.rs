//! The stage that uses the Rust client, with locks, elections, leases and a resumed watch.

use std::cell::Cell;
use std::time::Duration;

use futures_util::future::try_join_all;
use quoin_client::Client;
use tokio::runtime::Runtime;

use super::data::Pair;
use super::meter::{Effect, settle};
use super::stage::{StageRun, expect};
use crate::Error;
use crate::workload::KEY_PREFIX;

const CALLERS: usize = 100;
const CONTENDERS: u64 = 10;
const TTL: Duration = Duration::from_secs(600);
/// A watch or a lock would otherwise wait without limit.
const TIMEOUT: Duration = Duration::from_mins(5);

/// A client of one member, and the thread that runs it.
struct Caller {
    runtime: Runtime,
    client: Client,
    servers: Vec<u32>,
}

impl From<quoin_client::Error> for Error {
    fn from(error: quoin_client::Error) -> Self {
        Self::Server(error.to_string())
    }
}

impl Caller {
    fn time(
        &self,
        run: &mut StageRun<'_>,
        name: &str,
        count: u64,
        effect: Effect,
        work: impl Future<Output = Result<(), Error>>,
    ) -> Result<(), Error> {
        run.time(&format!("Rust client: {name}"), count, effect, &self.servers, |_| {
            let outcome =
                self.runtime.block_on(async { tokio::time::timeout(TIMEOUT, work).await });
            outcome.map_err(|elapsed| Error::Server(elapsed.to_string()))?
        })
    }
}

pub(super) fn run(run: &mut StageRun<'_>) -> Result<(), Error> {
    let cluster = run.start(1, &[])?;
    let pairs = run.fill(&cluster)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|cause| Error::io("event loop", cause))?;
    let client = runtime.block_on(async { Client::connect_to(cluster.client_urls()) })?;
    let caller = Caller { runtime, client, servers: cluster.pids() };
    let client = &caller.client;

    caller.time(run, "scan", run.keys, Effect::None, scan(client, &pairs))?;
    caller.time(run, "resumed watch", run.keys, Effect::None, replay(client, &pairs))?;

    let count = run.share(10);
    let some = &pairs[..count as usize];
    caller.time(run, "get, 100 tasks", count, Effect::None, get_all(client, some))?;
    caller.time(run, "put, 100 tasks", count, Effect::Writes, put_all(client, some, 0))?;

    let turns = run.share(400 * CONTENDERS);
    let count = turns * CONTENDERS;
    caller.time(run, "lock, 10 contenders", count, Effect::Writes, lock(client, turns))?;
    caller.time(run, "election, 10 candidates", count, Effect::Writes, elect(client, turns))?;

    let lease = caller.runtime.block_on(async {
        let session = client.session(TTL).await?;
        put_all(client, some, session.lease()).await.map(|()| session)
    })?;
    settle();
    let revoke = async { Ok(lease.end().await?) };
    caller.time(run, "revoke a lease's keys", some.len() as u64, Effect::Writes, revoke)?;
    cluster.expect_keys(0, run.keys - some.len() as u64)
}

async fn scan(client: &Client, pairs: &[Pair]) -> Result<(), Error> {
    let mut scan = client.kv().scan(KEY_PREFIX).await?;
    let mut bytes = 0;
    while let Some(pair) = scan.try_next().await? {
        bytes += pair.value.len();
    }
    expect("size of the values", bytes, pairs.iter().map(|(_, value)| value.len()).sum())
}

async fn replay(client: &Client, pairs: &[Pair]) -> Result<(), Error> {
    let mut changes = client.kv().watch_prefix_from(KEY_PREFIX, 1).await?;
    let mut keys = Vec::with_capacity(pairs.len());
    for _ in pairs {
        keys.extend(changes.try_next().await?.map(|change| change.key().to_vec()));
    }

    // Concurrent transactions have written the keys, in any order.
    let sum = |keys: &mut dyn Iterator<Item = &Vec<u8>>| {
        keys.map(|key| u64::from(crc32c::crc32c(key))).sum::<u64>()
    };
    expect("checksum of the keys", sum(&mut keys.iter()), sum(&mut pairs.iter().map(|it| &it.0)))
}

async fn get_all(client: &Client, pairs: &[Pair]) -> Result<(), Error> {
    in_tasks(pairs, async |(key, value)| {
        let found = client.kv().get(key).await?;
        expect("value", found.as_ref().map(|pair| &pair.value[..]), Some(&value[..]))
    })
    .await
}

async fn put_all(client: &Client, pairs: &[Pair], lease: i64) -> Result<(), Error> {
    let kv = client.kv();
    in_tasks(pairs, async |(key, value)| {
        Ok(kv.put_with_lease(key, value, lease).await.map(drop)?)
    })
    .await
}

/// Calls `work` for each pair, [`CALLERS`] at a time.
async fn in_tasks(
    pairs: &[Pair],
    work: impl AsyncFn(&Pair) -> Result<(), Error>,
) -> Result<(), Error> {
    let task = async |share: &[Pair]| {
        for pair in share {
            work(pair).await?;
        }
        Ok(())
    };
    try_join_all(pairs.chunks(pairs.len().div_ceil(CALLERS)).map(task)).await.map(drop)
}

async fn lock(client: &Client, turns: u64) -> Result<(), Error> {
    contend(turns, async |hold| {
        let guard = client.lock("lock", TTL).await?;
        hold(guard.token())?;
        Ok(guard.unlock().await?)
    })
    .await
}

async fn elect(client: &Client, turns: u64) -> Result<(), Error> {
    let election = client.election("election")?;
    contend(turns, async |hold| {
        let leadership = election.campaign("value", TTL).await?;
        hold(leadership.token())?;
        Ok(leadership.resign().await?)
    })
    .await
}

/// Lets each contender take `turns`. The tokens that the holders report must rise.
async fn contend(
    turns: u64,
    take_turn: impl AsyncFn(&dyn Fn(i64) -> Result<(), Error>) -> Result<(), Error>,
) -> Result<(), Error> {
    let last = Cell::new(0);
    let hold = |token| expect("order of the holders", last.replace(token) < token, true);
    let contender = async |_| {
        for _ in 0..turns {
            take_turn(&hold).await?;
        }
        Ok(())
    };
    try_join_all((0..CONTENDERS).map(contender)).await.map(drop)
}
