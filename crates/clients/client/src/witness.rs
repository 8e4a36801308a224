//! RPCs of quoin's `quoinpb.Witness` service. etcd and gRPC proxies return `Unimplemented`.

use quoin_api::quoinpb::{
    WitnessRemoveRequest, WitnessRemoveResponse, WitnessSetRequest, WitnessSetResponse,
    WitnessStatusRequest, WitnessStatusResponse,
};
use quoin_api::rpc::Rpc;

use crate::call::Method;
use crate::{Client, Error};

impl Client {
    /// Returns one member's knowledge of the cluster's witness. Needs no quorum.
    pub async fn witness_status(&self) -> Result<WitnessStatusResponse, Error> {
        let method = Method::of(Rpc::WitnessStatus);
        self.unary(&self.pool, method, WitnessStatusRequest {}).await
    }

    /// Makes the store at `url` the cluster's witness, in place of any other. The member tests the
    /// store first, for up to 10 seconds.
    pub async fn witness_set(&self, url: String) -> Result<WitnessSetResponse, Error> {
        let method = Method::of(Rpc::WitnessSet);
        self.unary(&self.pool, method, WitnessSetRequest { url }).await
    }

    /// Removes the cluster's witness.
    pub async fn witness_remove(&self) -> Result<WitnessRemoveResponse, Error> {
        let method = Method::of(Rpc::WitnessRemove);
        self.unary(&self.pool, method, WitnessRemoveRequest {}).await
    }
}
