//! Falls back to the v2 store for a plain `get` of a key that v3 does not have.
//!
//! `set` writes to v2 without `ETCDCTL_API`, so `get` must find that key without the variable too.
//! A key that exists in v3 takes precedence.

use std::time::Duration;

use quoin_api::etcdserverpb::RangeRequest;
use quoin_client::Client;

use crate::globals::Globals;
use crate::printer::CtlFormat;

/// How often a pending `get` checks whether its server has a leader.
const LEADER_POLL: Duration = Duration::from_millis(200);

/// Returns whether `ETCDCTL_API` is unset or empty.
pub(crate) fn is_api_unset() -> bool {
    std::env::var_os("ETCDCTL_API").is_none_or(|version| version.is_empty())
}

/// Returns whether the fallback applies: the command reads the current value of one key in the
/// simple format, and `ETCDCTL_API` is unset.
pub(super) fn applies(globals: &Globals, request: &RangeRequest) -> bool {
    let RangeRequest { key, serializable, .. } = request.clone();
    *request == RangeRequest { key, serializable, ..RangeRequest::default() }
        && globals.printer.format == CtlFormat::Simple
        && !globals.printer.style.hex
        && is_api_unset()
}

/// Waits until the server has no leader, then returns the v2 value if the server's local v3 data
/// lacks the key. In every other case it never completes, so the concurrent v3 request decides the
/// result or times out.
pub(super) async fn without_quorum(
    globals: &Globals,
    client: &Client,
    request: &RangeRequest,
) -> String {
    loop {
        tokio::time::sleep(LEADER_POLL).await;
        match client.any_status().await {
            Ok(status) if status.leader == 0 => break,
            Ok(_) => {}
            Err(_) => return std::future::pending().await,
        }
    }
    let local = client.range(RangeRequest { serializable: true, ..request.clone() }).await;
    if local.is_ok_and(|response| response.kvs.is_empty())
        && let Some(value) = globals.servers().value(&request.key).await
    {
        return value;
    }
    std::future::pending().await
}
