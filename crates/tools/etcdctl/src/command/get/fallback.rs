//! A plain `get` of a key that only the v2 API has.
//!
//! `set` needs no `ETCDCTL_API` and writes to v2, so `get` must find the key without the variable
//! too. A key that v3 has is never looked up in v2.

use std::time::Duration;

use quoin_api::etcdserverpb::RangeRequest;
use quoin_client::Client;

use crate::globals::Globals;
use crate::printer::Format;

/// How often a `get` that is still waiting looks whether its server has a leader.
const LEADER_POLL: Duration = Duration::from_millis(200);

/// Returns true unless the user has chosen an API.
pub(crate) fn is_api_open() -> bool {
    std::env::var_os("ETCDCTL_API").is_none_or(|version| version.is_empty())
}

/// Returns true if the command asks for nothing but the current value of one key.
pub(super) fn applies(globals: &Globals, request: &RangeRequest) -> bool {
    let RangeRequest { key, serializable, .. } = request.clone();
    *request == RangeRequest { key, serializable, ..RangeRequest::default() }
        && globals.printer.format == Format::Simple
        && !globals.printer.style.hex
        && is_api_open()
}

/// Returns the v2 value once the server has no leader, if its local v3 data lack the key.
/// Otherwise it never completes, and the v3 request decides the result or times out.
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
