//! Records the renewals and the writes that the handlers complete.

use std::sync::Arc;

use quoin_runtime::EncodedProposal;
use quoin_store::PendingReply;

use super::record::now_ms;
use super::{ClientRecord, writes};
use crate::{Caller, Services};

impl Services {
    /// Records that `caller` has granted or renewed `lease`.
    pub(crate) fn record_renewal(&self, caller: &Caller, lease: i64) {
        let Some(client) = &caller.client else { return };
        let view = self.member.peek();
        let exists = |lease| view.lease(lease).is_some();
        self.clients.renewals.lock().record(lease, client, now_ms(), exists);
    }

    /// Records that the KV write of `client` in `proposal` was applied with `reply`.
    pub(crate) fn record_write(
        &self,
        client: &Arc<ClientRecord>,
        proposal: &EncodedProposal,
        reply: &PendingReply,
    ) {
        let now_ms = now_ms();
        client.count_write_at(proposal.data_bytes() as u64, now_ms);
        self.clients
            .writes
            .lock()
            .offer(client, now_ms, || writes::keys_of(proposal.kv_request(), reply.effect()));
    }
}
