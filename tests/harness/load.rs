//! A workload of concurrent clients that put, get, delete and compare-and-swap on all members while
//! a test injects faults. The clients record their operations for [`checker`](crate::checker).

use std::time::{Duration, Instant};

use quoin_api::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quoin_api::etcdserverpb::request_op::Request as Op;
use quoin_api::etcdserverpb::response_op::Response as OpReply;
use quoin_api::etcdserverpb::{Compare, DeleteRangeRequest, ResponseHeader, TxnRequest};
use tokio::task::JoinSet;
use tonic::Status;

pub use crate::background::runtime;
use crate::background::{Background, Running};
use crate::blocking::{get_request, operation, put_request};
use crate::checker::{Summary, check};
use crate::history::{
    Call, Entry, History, Nanos, Operation, Outcome, Seen, current_revision, read_history,
};
use crate::rng::Rng;
use crate::rpc::{self, Kv};

/// Prefix of all keys in the workload.
pub const PREFIX: &str = "k";
const CLIENTS: usize = 8;
const KEYS: [&str; 5] = ["k0", "k1", "k2", "k3", "k4"];
/// Timeout of one client request.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout of the final read, which can be slow on a member that just restarted.
const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// Pause between a client's requests.
const PACE: Duration = Duration::from_millis(10);
const PACE_AFTER_ERROR: Duration = Duration::from_millis(50);

/// Reads the full history from every member and checks that all agree. The caller must ensure that
/// no writes are in progress.
///
/// # Errors
/// If a member does not respond, or its history differs from the first member's.
pub async fn read_everywhere(endpoints: &[String]) -> Result<History, String> {
    let first = endpoints.first().ok_or("no members")?;
    let last = current_revision(&mut rpc::kv(rpc::channel(first, READ_TIMEOUT))).await?;
    let read =
        |url| async move { read_history(url, last).await.map_err(|text| format!("{url}: {text}")) };
    let history = read(first).await?;
    for url in &endpoints[1..] {
        let other = read(url).await?;
        let differ = history.changes().zip(other.changes()).find(|(one, two)| one != two);
        if let Some((one, two)) = differ {
            return Err(format!("{first} has {one:?}, {url} has {two:?}"));
        }
    }
    Ok(history)
}

/// Returns whether the member at `url` commits an entry within `timeout`. The entry changes no key.
pub fn accepts_write(url: &str, timeout: Duration) -> bool {
    runtime().block_on(async {
        let mut kv = rpc::kv(rpc::channel(url, timeout));
        let request = DeleteRangeRequest { key: "absent".into(), ..Default::default() };
        matches!(tokio::time::timeout(timeout, kv.delete_range(request)).await, Ok(Ok(_)))
    })
}

/// Handle to the workload, which runs on its own thread.
#[derive(Debug)]
pub struct Load(Background<Vec<Operation>>);

impl Load {
    /// Starts the clients.
    pub fn start(endpoints: &[String], rng: &mut Rng) -> Self {
        Self::start_paced(endpoints, rng, PACE)
    }

    /// Starts clients that pause for `pace` between their requests.
    pub fn start_paced(endpoints: &[String], rng: &mut Rng, pace: Duration) -> Self {
        let (epoch, endpoints) = (Instant::now(), endpoints.to_vec());
        let rngs: Vec<Rng> = (0..CLIENTS).map(|_| rng.fork()).collect();
        Self(Background::spawn_async(async move |running| {
            let run = |(number, rng)| {
                Client::new(number, rng, &endpoints, epoch).run(running.clone(), pace)
            };
            JoinSet::from_iter(rngs.into_iter().enumerate().map(run)).join_all().await.concat()
        }))
    }

    /// Stops the clients and returns their recorded operations.
    ///
    /// # Panics
    /// If a client panicked.
    pub fn stop(self) -> Vec<Operation> {
        self.0.stop()
    }

    /// Stops the clients, and checks their operations against the history of all `endpoints`.
    ///
    /// # Panics
    /// If the members disagree, or an operation violates a guarantee.
    pub fn judge(self, endpoints: &[String]) -> (History, Summary) {
        let operations = self.stop();
        let history = runtime().block_on(read_everywhere(endpoints));
        let history = history.unwrap_or_else(|text| panic!("{text}"));
        let summary =
            check(&operations, &history).unwrap_or_else(|all| panic!("{}", all.join("\n")));
        (history, summary)
    }
}

struct Client {
    number: usize,
    rng: Rng,
    members: Vec<Kv>,
    /// Index of the member that the client currently uses.
    member: usize,
    epoch: Instant,
    written: u64,
    /// The last mod revision observed for each key, used so that compares often succeed.
    modified: [i64; KEYS.len()],
}

impl Client {
    fn new(number: usize, rng: Rng, endpoints: &[String], epoch: Instant) -> Self {
        let connect = |url: &String| rpc::kv(rpc::channel(url, CALL_TIMEOUT));
        let members = endpoints.iter().map(connect).collect();
        let member = number % endpoints.len();
        Self { number, rng, members, member, epoch, written: 0, modified: [0; KEYS.len()] }
    }

    async fn run(mut self, running: Running, pace: Duration) -> Vec<Operation> {
        let mut operations = Vec::new();
        while running.is_on() {
            let operation = self.one().await;
            let pace = match operation.outcome {
                Outcome::Done { .. } => pace,
                Outcome::Unknown => {
                    self.member = (self.member + 1) % self.members.len();
                    PACE_AFTER_ERROR.max(pace)
                }
            };
            operations.push(operation);
            tokio::time::sleep(pace).await;
        }
        operations
    }

    async fn one(&mut self) -> Operation {
        let position = usize::try_from(self.rng.below(KEYS.len() as u64)).expect("small");
        let call = self.next_call(position);
        let called_at = self.now();
        let answer = self.send(&call).await;
        let returned_at = self.now();
        let outcome = match answer {
            Ok((Some(header), seen)) => {
                self.modified[position] = match &seen {
                    Seen::Changed if matches!(call, Call::Delete { .. }) => 0,
                    Seen::Changed => header.revision,
                    Seen::Found(entry) => entry.as_ref().map_or(0, |entry| entry.modified),
                };
                Outcome::Done { returned_at, revision: header.revision, seen }
            }
            Ok((None, _)) | Err(_) => Outcome::Unknown,
        };
        Operation { client: self.number, call, called_at, outcome }
    }

    fn now(&self) -> Nanos {
        u64::try_from(self.epoch.elapsed().as_nanos()).expect("a run is shorter than 500 years")
    }

    fn next_call(&mut self, position: usize) -> Call {
        let key = KEYS[position].to_owned();
        self.written += 1;
        let value = format!("{}-{}", self.number, self.written);
        match self.rng.below(10) {
            0..3 => Call::Put { key, value },
            3..7 => Call::Get { key },
            7 => Call::Delete { key },
            _ => {
                let twin = KEYS[(position + 1) % KEYS.len()].to_owned();
                Call::Swap { key, twin, modified: self.modified[position], value }
            }
        }
    }

    async fn send(&mut self, call: &Call) -> Result<(Option<ResponseHeader>, Seen), Status> {
        let kv = &mut self.members[self.member];
        match call {
            Call::Put { key, value } => {
                let answer = kv.put(put_request(key, value)).await?.into_inner();
                Ok((answer.header, Seen::Changed))
            }
            Call::Get { key } => {
                let answer = kv.range(get_request(key)).await?.into_inner();
                Ok((answer.header, Seen::Found(answer.kvs.first().map(Entry::from))))
            }
            Call::Delete { key } => {
                let key = key.clone().into();
                let request = DeleteRangeRequest { key, ..DeleteRangeRequest::default() };
                let answer = kv.delete_range(request).await?.into_inner();
                let seen = if answer.deleted > 0 { Seen::Changed } else { Seen::Found(None) };
                Ok((answer.header, seen))
            }
            Call::Swap { key, twin, modified, value } => {
                let request = swap(key, twin, *modified, value);
                let answer = kv.txn(request).await?.into_inner();
                if answer.succeeded {
                    return Ok((answer.header, Seen::Changed));
                }
                let first = answer.responses.into_iter().next().and_then(|op| op.response);
                match first {
                    Some(OpReply::ResponseRange(range)) => {
                        Ok((answer.header, Seen::Found(range.kvs.first().map(Entry::from))))
                    }
                    other => panic!("unexpected response to a range: {other:?}"),
                }
            }
        }
    }
}

fn swap(key: &str, twin: &str, modified: i64, value: &str) -> TxnRequest {
    let compare = Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Mod.into(),
        key: key.to_owned().into(),
        target_union: Some(TargetUnion::ModRevision(modified)),
        ..Compare::default()
    };
    TxnRequest {
        compare: vec![compare],
        success: vec![
            operation(Op::RequestPut(put_request(key, value))),
            operation(Op::RequestPut(put_request(twin, value))),
        ],
        failure: vec![operation(Op::RequestRange(get_request(key)))],
    }
}
