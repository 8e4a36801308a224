//! Writes etcd's "request stats" log line for unary RPCs that take longer than
//! `--warning-unary-request-duration`, and for every unary RPC at debug level.
//!
//! Values are never logged. Keys and operation lists are truncated.
//!
//! See `slow_reads` for the separate warning about slow reads.

use std::cell::RefCell;
use std::net::SocketAddr;
use std::time::{Duration, Instant, SystemTime};

use prost::Message;
use quoin_api::etcdserverpb::compare::TargetUnion;
use quoin_api::etcdserverpb::request_op::Request as Operation;
use quoin_api::etcdserverpb::response_op::Response;
use quoin_api::etcdserverpb::{Compare, DeleteRangeRequest, PutRequest, RequestOp, TxnRequest};
use quoin_api::rpc::Rpc;
use quoin_config::Config;
use quoin_log::{self as log, Level, record};
use tonic::Status;

use super::audit::RpcAudit;
use super::encoded::KvResult;
use super::limits::Allowance;
use super::slow_reads::{OPERATIONS_SHOWN, bytes_text, range_text};
use super::{Caller, Services};

#[cfg(test)]
mod tests;

/// The value logged for a count or size that is not measured.
const UNKNOWN: i64 = -1;

/// Each thread logs this many slow RPCs per second, and after that one in this many.
const SAMPLING: u64 = 100;

thread_local! {
    static SAMPLER: RefCell<SlowRpcSampler> =
        RefCell::new(SlowRpcSampler { since: Instant::now(), calls: 0 });
}

/// Samples slow-RPC log lines, as etcd's logger does. Under overload every RPC is slow, and logging
/// one would cost more than serving it.
struct SlowRpcSampler {
    since: Instant,
    calls: u64,
}

impl SlowRpcSampler {
    /// Counts a slow RPC. Each second, the first `SAMPLING` are logged, and then one in `SAMPLING`.
    fn should_log(&mut self, now: Instant) -> bool {
        if now - self.since >= Duration::from_secs(1) {
            *self = Self { since: now, calls: 0 };
        }
        self.calls += 1;
        self.calls <= SAMPLING || self.calls.is_multiple_of(SAMPLING)
    }
}

/// The bookkeeping of an RPC in progress: its start time, audit record and limits.
#[derive(Debug)]
pub(super) struct RpcStats {
    started: Instant,
    remote: Option<SocketAddr>,
    /// The audit record of a KV RPC. [`RpcStats::end_kv`] finishes it if it is still open.
    pub(super) audit: RpcAudit,
    /// The limits that the response is charged to.
    pub(super) allowance: Allowance,
}

/// The request fields of a stats line.
#[derive(Debug, PartialEq)]
struct RequestSummary {
    count: i64,
    bytes: i64,
    content: String,
}

/// The response fields of a stats line.
#[derive(Debug)]
struct ResponseSummary {
    count: i64,
    bytes: i64,
}

impl RpcStats {
    pub(super) fn begin(caller: &Caller) -> Self {
        Self {
            started: Instant::now(),
            remote: caller.remote,
            audit: RpcAudit::default(),
            allowance: Allowance::default(),
        }
    }

    /// Starts the timer and the audit record of a KV RPC.
    pub(super) fn begin_kv(caller: &Caller, request: &Operation) -> Self {
        Self { audit: RpcAudit::for_kv(caller, request), ..Self::begin(caller) }
    }

    /// Finishes a KV RPC that is rejected before anything is read or proposed.
    pub(super) fn reject(
        self,
        services: &Services,
        request: Operation,
        error: impl Into<Status>,
    ) -> KvResult {
        let took = self.took();
        self.end_kv(services, took, || Some(request), Err(error.into()))
    }

    /// Finishes a non-KV RPC. Its stats line has no request or response details.
    pub(super) fn end_non_kv(self, config: &Config, method: &str) {
        let took = self.took();
        if let Some(level) = level(config, took) {
            let summary = RequestSummary { count: UNKNOWN, bytes: UNKNOWN, content: String::new() };
            self.write(
                level,
                took,
                method,
                summary,
                &ResponseSummary { count: UNKNOWN, bytes: UNKNOWN },
            );
        }
    }

    /// Returns the time elapsed since the RPC started.
    pub(super) fn took(&self) -> Duration {
        self.started.elapsed()
    }

    /// Finishes a KV RPC: writes its audit record, charges its response to the limits and logs its
    /// stats. `request` is called only if a line is logged.
    pub(super) fn end_kv(
        mut self,
        services: &Services,
        took: Duration,
        request: impl FnOnce() -> Option<Operation>,
        mut result: KvResult,
    ) -> KvResult {
        self.audit.end_kv(&mut result);
        self.allowance.charge_response(|| result.as_ref().map_or(0, |it| it.encoded_len()));

        if let Some(level) = level(&services.config, took)
            && let Some(request) = request()
        {
            let response = result.as_ref().ok().map(|kv_response| &kv_response.response);
            let method = Rpc::of_kv(&request).path();
            let summary = describe(&request, response);
            // etcd logs 0 if the response has no count.
            let count = match response {
                Some(Response::ResponseRange(response)) => response.count,
                Some(Response::ResponseDeleteRange(response)) => response.deleted,
                Some(Response::ResponsePut(_) | Response::ResponseTxn(_)) | None => 0,
            };
            let bytes = result.as_ref().map_or(0, |kv_response| number(kv_response.encoded_len()));
            self.write(level, took, method, summary, &ResponseSummary { count, bytes });
        }
        result
    }

    /// Writes etcd's "request stats" line, in which the method is named `response type`.
    fn write(
        self,
        level: Level,
        took: Duration,
        method: &str,
        request: RequestSummary,
        response: &ResponseSummary,
    ) {
        let remote = self.remote.map(|remote| remote.to_string());
        let mut record = record!(
            Warn, "request stats",
            "start time" => log::utc_timestamp(SystemTime::now() - took),
            "time spent" => took,
            "remote" => remote.unwrap_or_else(|| "No remote client info.".to_owned()),
            "response type" => method.to_owned(),
            "request count" => request.count,
            "request size" => request.bytes,
            "response count" => response.count,
            "response size" => response.bytes,
            "request content" => request.content,
        );
        record.level = level;
        log::write(&record);
    }
}

/// Returns the log level for the stats line of an RPC with duration `took`, or `None` to skip the
/// line.
fn level(config: &Config, took: Duration) -> Option<Level> {
    let is_slow = took > config.warning_unary_request_duration.std();
    let warns = is_slow && SAMPLER.with_borrow_mut(|sampler| sampler.should_log(Instant::now()));
    let level = if warns { Level::Warn } else { Level::Debug };
    if log::enabled(level) { Some(level) } else { None }
}

fn number(count: usize) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}

/// Returns the log summary of a KV request. For a transaction, the count and size cover only the
/// branch that was taken.
fn describe(request: &Operation, response: Option<&Response>) -> RequestSummary {
    let mut content = String::new();
    match request {
        Operation::RequestRange(range) => {
            range_text(&mut content, range);
            RequestSummary { count: 0, bytes: number(range.encoded_len()), content }
        }
        Operation::RequestPut(put) => {
            put_text(&mut content, put, Some(put.value.len()));
            RequestSummary { count: 1, bytes: number(put.encoded_len()), content }
        }
        Operation::RequestDeleteRange(delete) => {
            delete_text(&mut content, delete);
            RequestSummary { count: 0, bytes: number(delete.encoded_len()), content }
        }
        Operation::RequestTxn(txn) => {
            let taken: &[RequestOp] = match response {
                Some(Response::ResponseTxn(response)) if response.succeeded => &txn.success,
                Some(Response::ResponseTxn(_)) => &txn.failure,
                Some(_) | None => &[],
            };
            let bytes = taken.iter().map(Message::encoded_len).sum();
            txn_text(&mut content, txn);
            RequestSummary { count: number(taken.len()), bytes: number(bytes), content }
        }
    }
}

/// Appends a put for the log, without its value. `value_bytes` is `None` within a transaction,
/// where the size is omitted too.
fn put_text(text: &mut String, request: &PutRequest, value_bytes: Option<usize>) {
    bytes_text(text, "key", &request.key);
    if let Some(value_bytes) = value_bytes {
        text.push_str(&format!("value_size:{value_bytes} "));
    }
    if request.lease != 0 {
        text.push_str(&format!("lease:{} ", request.lease));
    }
    flags_text(
        text,
        &[
            ("prev_kv", request.prev_kv),
            ("ignore_value", request.ignore_value),
            ("ignore_lease", request.ignore_lease),
        ],
    );
}

fn delete_text(text: &mut String, request: &DeleteRangeRequest) {
    bytes_text(text, "key", &request.key);
    bytes_text(text, "range_end", &request.range_end);
    flags_text(text, &[("prev_kv", request.prev_kv)]);
}

fn flags_text(text: &mut String, flags: &[(&str, bool)]) {
    for (name, _) in flags.iter().filter(|(_, is_set)| *is_set) {
        text.push_str(&format!("{name}:true "));
    }
}

fn txn_text(text: &mut String, request: &TxnRequest) {
    let compares = request.compare.iter().take(OPERATIONS_SHOWN);
    let compares: Vec<String> = compares.map(compare_text).collect();
    text.push_str(&format!("compare:<{}>", compares.join(" ")));
    for (name, operations) in [("success", &request.success), ("failure", &request.failure)] {
        let operations = operations.iter().take(OPERATIONS_SHOWN);
        let operations: Vec<String> = operations.map(operation_text).collect();
        text.push_str(&format!(" {name}:<{}>", operations.join(" ")));
    }
}

fn operation_text(operation: &RequestOp) -> String {
    let mut text = String::new();
    let name = match &operation.request {
        Some(Operation::RequestRange(range)) => {
            range_text(&mut text, range);
            "request_range"
        }
        Some(Operation::RequestPut(put)) => {
            put_text(&mut text, put, None);
            "request_put"
        }
        Some(Operation::RequestDeleteRange(delete)) => {
            delete_text(&mut text, delete);
            "request_delete_range"
        }
        Some(Operation::RequestTxn(_)) => "request_txn",
        None => return String::new(),
    };
    format!("{name}:<{}>", text.trim_end())
}

fn compare_text(compare: &Compare) -> String {
    let mut text = format!(
        "result:{} target:{} ",
        compare.result().as_str_name(),
        compare.target().as_str_name()
    );
    bytes_text(&mut text, "key", &compare.key);
    bytes_text(&mut text, "range_end", &compare.range_end);
    text.push_str(&match &compare.target_union {
        Some(TargetUnion::Version(version)) => format!("version:{version}"),
        Some(TargetUnion::CreateRevision(revision)) => format!("create_revision:{revision}"),
        Some(TargetUnion::ModRevision(revision)) => format!("mod_revision:{revision}"),
        Some(TargetUnion::Value(value)) => format!("value_size:{}", value.len()),
        Some(TargetUnion::Lease(lease)) => format!("lease:{lease}"),
        None => String::new(),
    });
    text.trim_end().to_owned()
}
