//! Responds on the peer port during startup, before the transport exists.
//!
//! Members that start together ask each other whether they have already been bootstrapped, before
//! any of them serves. A request to a port that is bound but not served would block until its
//! timeout, so this module responds with 503 immediately until the transport takes over.

use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;

use futures_util::future::join_all;
use hyper::header::{CONNECTION, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use quoin_log as log;
use quoin_tls::{Acceptor, Socket};
use tokio::task::JoinSet;

use super::limits;
use super::listen::{PeerListener, open};
use super::response::{PeerBody, text_response};

/// Responds to every request with 503. Never returns; dropping the future closes its connections.
pub async fn serve_starting(listeners: Vec<PeerListener>) -> Infallible {
    join_all(listeners.iter().map(accept_loop)).await;
    pending().await
}

async fn accept_loop(listener: &PeerListener) {
    let mut connections = JoinSet::new();
    loop {
        while connections.try_join_next().is_some() {}
        match listener.socket.accept().await {
            Ok(stream) if connections.len() < limits::CONNECTIONS => {
                connections.spawn(serve_one(stream, listener.tls.clone()));
            }
            // Drop connections over the limit, as the transport does.
            Ok(_) => {}
            // The transport will hit the same error and log it.
            Err(_) => return,
        }
    }
}

async fn serve_one(stream: Socket, tls: Option<Arc<Acceptor>>) {
    let Some(stream) = open(stream, tls.as_deref(), log::write).await else { return };
    let service = service_fn(|_| async { Ok::<_, Infallible>(starting()) });
    // Ignore connection errors; the peer retries.
    http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(limits::HEADER_DEADLINE)
        .title_case_headers(true)
        .serve_connection(TokioIo::new(stream), service)
        .await
        .ok();
}

fn starting() -> Response<PeerBody> {
    let mut response = text_response(StatusCode::SERVICE_UNAVAILABLE, "this member is starting");
    // Close the connection, so that a retry can reach the transport.
    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    response
}
