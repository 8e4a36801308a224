//! Responds on the peer port during startup, before the transport exists.
//!
//! Members that start together ask each other whether they have already been bootstrapped, before
//! any of them serves. A request to a port that is bound but not served would block until its
//! timeout, so this module responds with 503 immediately until the transport takes over.

use std::future::pending;
use std::sync::Arc;

use futures_util::future::{OptionFuture, join_all};
use hyper::body::Incoming;
use hyper::header::{CONNECTION, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use quoin_log as log;
use quoin_socket::Socket;
use quoin_tls::Acceptor;
use tokio::task::JoinSet;

use super::inbound::BoxFuture;
use super::limits;
use super::listen::{PeerListener, open};
use super::response::{PeerBody, plain_text};

/// Handles a request during startup, or returns `None` if its path is not served yet.
pub type StartupHandler =
    Arc<dyn Fn(Request<Incoming>) -> BoxFuture<Option<Response<String>>> + Send + Sync>;

/// Responds with 503 to every request that `handler` does not serve. Never returns; dropping the
/// future closes its connections.
pub fn serve_starting(
    listeners: Vec<PeerListener>,
    handler: Option<StartupHandler>,
) -> BoxFuture<!> {
    Box::pin(async move {
        join_all(listeners.iter().map(|listener| accept_loop(listener, handler.as_ref()))).await;
        pending().await
    })
}

async fn accept_loop(listener: &PeerListener, handler: Option<&StartupHandler>) {
    let mut connections = JoinSet::new();
    loop {
        // Reap finished tasks, so that the set's length is the number of open connections.
        while connections.try_join_next().is_some() {}

        match listener.socket.accept().await {
            Ok(stream) if connections.len() < limits::CONNECTIONS => {
                connections.spawn(serve_one(stream, listener.tls.clone(), handler.cloned()));
            }
            // Drop connections over the limit, as the transport does.
            Ok(_) => {}
            // The transport will hit the same error and log it.
            Err(_) => return,
        }
    }
}

async fn serve_one(stream: Socket, tls: Option<Arc<Acceptor>>, handler: Option<StartupHandler>) {
    let Some(stream) = open(stream, tls.as_deref(), log::write).await else { return };

    let service = service_fn(|request| {
        let handled = handler.as_ref().map(|handler| handler(request));
        async move {
            let served = OptionFuture::from(handled).await.flatten();
            let response = served.unwrap_or_else(starting);
            Ok::<_, !>(response.map(PeerBody::from))
        }
    });

    // Ignore connection errors; the peer retries.
    http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(limits::HEADER_DEADLINE)
        .title_case_headers(true)
        .serve_connection(TokioIo::new(stream), service)
        .await
        .ok();
}

fn starting() -> Response<String> {
    let mut response = plain_text(StatusCode::SERVICE_UNAVAILABLE, "this member is starting");
    // Close the connection, so that a retry can reach the transport.
    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    response
}
