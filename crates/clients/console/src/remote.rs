//! `etcdctl console`: a local HTTP server that serves the console for a remote cluster.
//!
//! The server uses the operator's certificate and password. `guard` therefore admits only requests
//! from the page that the operator opened, and `upstream` forwards only the RPCs that the page
//! needs.

mod guard;
mod login;
mod transcode;
mod upstream;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use http::{Method, Request, Response};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use quoin_client::{Credentials, Options};
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tonic::Status;
use tonic::body::Body;

use crate::message::error_response;
use crate::{ConsoleSettings, files};
use guard::Secret;
use upstream::Upstream;

pub use upstream::ConsoleEndpoint;

/// Maximum number of concurrent connections; further ones wait. A browser opens six.
const CONNECTIONS_MAX: usize = 64;
/// Timeout for a connection to send the headers of a request.
const HEAD_TIMEOUT: Duration = Duration::from_secs(30);
/// Delay after a failed accept, which usually means that file descriptors are exhausted.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);
/// The request header that selects the target endpoint by its index.
const ENDPOINT: &str = "x-console-endpoint";

/// A local console server for a remote cluster.
pub struct RemoteConsole {
    settings: ConsoleSettings,
    secret: Secret,
    upstreams: Vec<Upstream>,
}

impl RemoteConsole {
    /// Creates the server and starts connecting to each endpoint with `options`. These
    /// replace the endpoints and the user of `settings`.
    ///
    /// # Errors
    /// Fails if the options are invalid or the system's random number generator fails.
    pub fn new(
        endpoints: &[ConsoleEndpoint],
        options: &Options,
        settings: ConsoleSettings,
    ) -> io::Result<Self> {
        let upstreams = endpoints.iter().map(|endpoint| Upstream::connect(endpoint, options));
        let upstreams = upstreams.collect::<Result<_, _>>().map_err(io::Error::other)?;
        let user = match &options.credentials {
            Some(Credentials::Password { user, .. }) => user.clone(),
            Some(Credentials::Token(_)) | None => String::new(),
        };
        let endpoints = endpoints.iter().map(|endpoint| endpoint.label.clone()).collect();
        let settings = ConsoleSettings { endpoints, user, ..settings };
        Ok(Self { settings, secret: Secret::generate()?, upstreams })
    }

    /// Returns the URL that opens the console. The secret is in the fragment, which browsers never
    /// send.
    pub fn link(&self, address: SocketAddr) -> String {
        format!("http://{address}/console/#secret={}", self.secret.as_str())
    }

    /// Serves connections until the process exits.
    pub async fn serve(self, listener: TcpListener) -> ! {
        let remote = Arc::new(self);
        let connections = Arc::new(Semaphore::new(CONNECTIONS_MAX));

        loop {
            let permit = Arc::clone(&connections).acquire_owned().await;
            let Ok((stream, _)) = listener.accept().await else {
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                continue;
            };

            let remote = Arc::clone(&remote);
            tokio::spawn(async move {
                let _permit = permit;
                let service = service_fn(|request| async {
                    let response = remote.handle(request).await;
                    Ok::<_, !>(response.unwrap_or_else(|status| error_response(&status)))
                });

                let mut server = http1::Builder::new();
                server.timer(TokioTimer::new()).header_read_timeout(HEAD_TIMEOUT);
                // Ignore errors: browsers drop connections routinely, and the page reports failed
                // requests.
                server.serve_connection(TokioIo::new(stream), service).await.ok();
            });
        }
    }

    async fn handle(&self, request: Request<Incoming>) -> Result<Response<Body>, Status> {
        let path = request.uri().path();
        let headers = request.headers();

        guard::check_site(headers)?;
        // Static files need no secret: the browser loads them before the page can read it from the
        // URL.
        if path.strip_prefix("/console/").and_then(files::find).is_none() {
            self.secret.check(headers)?;
        }

        if crate::owns(path.as_bytes()) {
            return Ok(crate::handle(&self.settings, request).await);
        }

        let position: Option<usize> =
            headers.get(ENDPOINT).map_or(Some(0), |value| value.to_str().ok()?.parse().ok());
        let upstream = position.and_then(|position| self.upstreams.get(position));
        let upstream = upstream.ok_or_else(|| Status::not_found("there is no such endpoint"))?;

        match (request.method(), path) {
            (&Method::GET, "/metrics") => upstream.metrics().await,
            (&Method::GET, "/metrics/recent") => upstream.json_page(path, None).await,
            (&Method::GET, _) if is_v2_key(path) => {
                let target = request.uri().path_and_query().map_or(path, |it| it.as_str());
                let token =
                    headers.get(http::header::AUTHORIZATION).and_then(|it| it.to_str().ok());
                upstream.v2_page(target, token).await
            }
            (&Method::POST, _) => upstream.call(request, self.settings.writable).await,
            _ => Err(Status::not_found("Not Found")),
        }
    }
}

/// Returns whether `path` is in the v2 key space, and stays there when a server normalizes it.
fn is_v2_key(path: &str) -> bool {
    let decoded = path.to_ascii_lowercase().replace("%2e", ".").replace("%2f", "/");
    (path == "/v2/keys" || path.starts_with("/v2/keys/"))
        && !decoded.split('/').any(|segment| segment == "..")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_v2_keys_are_forwarded() {
        for path in ["/v2/keys", "/v2/keys/", "/v2/keys/a..b/c"] {
            assert!(is_v2_key(path), "{path}");
        }
        for path in ["/v2/members", "/v2/keysx", "/v2/keys/../members", "/v2/keys/%2E.%2fmembers"] {
            assert!(!is_v2_key(path), "{path}");
        }
    }
}
