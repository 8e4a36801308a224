//! A blocking gRPC client of one member.

use std::time::Duration;

use prost::Message;
use prost::bytes::Bytes;
use quoin_api::BytesCodec;
use quoin_api::etcdserverpb::{
    AuthenticateRequest, AuthenticateResponse, RangeRequest, RangeResponse, StatusRequest,
    StatusResponse,
};
use quoin_api::mvccpb::KeyValue;
use quoin_tests::blocking::prefix_request;
use quoin_tests::load::runtime;
use quoin_tests::rpc;
use tokio::runtime::Runtime;
use tonic::client::Grpc;
use tonic::transport::Channel;
use tonic::{Request, Status};

/// The password of `root`, which the archived data directories of earlier releases also use.
pub(crate) const PASSWORD: &str = "secret";
/// All keys of a sequence have this prefix.
pub(crate) const PREFIX: &str = "/app/";
const PAGE_KEYS: i64 = 16;
const PAGES_MAX: usize = 10_000;
/// Per-RPC timeout. It is short because requests sent during an election are often dropped, so a
/// retry is faster than waiting.
const TIMEOUT: Duration = Duration::from_secs(2);

/// A blocking client. It owns its runtime, so dropping it closes the connection, which could
/// otherwise delay a member's shutdown.
pub(crate) struct Client {
    channel: Channel,
    runtime: Runtime,
    pub(crate) token: Option<String>,
}

impl Client {
    pub(crate) fn anonymous(url: &str) -> Self {
        let runtime = runtime();
        let channel = runtime.block_on(async { rpc::channel(url, TIMEOUT) });
        Self { channel, runtime, token: None }
    }

    pub(crate) fn root(url: &str) -> Result<Self, Status> {
        let mut client = Self::anonymous(url);
        client.log_in()?;
        Ok(client)
    }

    pub(crate) fn log_in(&mut self) -> Result<(), Status> {
        self.token = None;
        let request = AuthenticateRequest { name: "root".into(), password: PASSWORD.into() };
        let response: AuthenticateResponse = self.call("Auth/Authenticate", &request)?;
        self.token = Some(response.token);
        Ok(())
    }

    /// Sends one message to a method such as `KV/Put`, and returns the first response.
    pub(crate) fn call<R: Message + Default>(
        &self,
        method: &str,
        message: &impl Message,
    ) -> Result<R, Status> {
        let mut request = Request::new(Bytes::from(message.encode_to_vec()));
        if let Some(token) = &self.token {
            request.metadata_mut().insert("token", token.parse().expect("a token is ASCII"));
        }
        let path = format!("/etcdserverpb.{method}").parse().expect("a valid path");
        let mut grpc = Grpc::new(self.channel.clone()).max_decoding_message_size(usize::MAX);
        let call = async {
            grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
            grpc.unary(request, path, BytesCodec).await
        };
        let response = self.runtime.block_on(async { tokio::time::timeout(TIMEOUT, call).await });
        let bytes = response.map_err(|_| Status::deadline_exceeded("no response"))??.into_inner();
        R::decode(bytes).map_err(|error| Status::internal(error.to_string()))
    }

    /// Sends a request and discards the response.
    pub(crate) fn send(&self, method: &str, message: &impl Message) -> Result<(), Status> {
        self.call(method, message)
    }

    /// Reads the sequence's keys at one revision, in pages that are small enough for the timeout.
    pub(crate) fn read_all(&self, serializable: bool) -> Result<Vec<KeyValue>, Status> {
        let mut request = RangeRequest { serializable, limit: PAGE_KEYS, ..prefix_request(PREFIX) };
        let mut all = Vec::new();
        for _ in 0..PAGES_MAX {
            let page: RangeResponse = self.call("KV/Range", &request)?;
            all.extend(page.kvs);
            let Some(last) = all.last().filter(|_| page.more) else { return Ok(all) };
            request.key = [&last.key[..], &[0]].concat().into();
            if request.revision == 0 {
                request.revision = page.header.unwrap_or_default().revision;
            }
        }
        Err(Status::internal("too many pages"))
    }

    pub(crate) fn read(&self, key: &Bytes) -> Result<(), Status> {
        self.send("KV/Range", &RangeRequest { key: key.clone(), ..RangeRequest::default() })
    }

    /// Returns the member's ID and its leader's ID.
    pub(crate) fn ids(&self) -> Result<(u64, u64), Status> {
        let status: StatusResponse = self.call("Maintenance/Status", &StatusRequest {})?;
        Ok((status.header.unwrap_or_default().member_id, status.leader))
    }
}
