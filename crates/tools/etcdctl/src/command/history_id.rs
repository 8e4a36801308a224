//! Asks a cluster for its history, which distinguishes it from a restore of it.

use quoin_api::history::HistoryId;
use quoin_cli::exit::Exit;
use quoin_client::Code;

use crate::errors::rpc_error;
use crate::globals::Globals;

/// Returns the cluster's history. It is unknown for etcd and for a proxy.
pub(super) async fn history_of(globals: &Globals) -> Result<HistoryId, Exit> {
    let client = globals.anonymous_client(globals.endpoints.clone(), None).map_err(rpc_error)?;
    match client.histories().await {
        Ok(response) => Ok(response.local.unwrap_or_default().id()),
        Err(error) if error.code() == Some(Code::Unimplemented) => Ok(HistoryId::UNKNOWN),
        Err(error) => Err(rpc_error(error)),
    }
}
