//! Serves `/metrics` and the health endpoints on `--listen-metrics-urls`.
//!
//! A dedicated thread keeps them responsive while the network threads are busy with clients.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use quoin_log as log;
use quoin_tls::MaybeTlsStream;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::handle_metrics;
use crate::exporter::Exporter;
use crate::tls::{self, ClientListener};

/// The maximum number of connections per listener. Further connections are closed immediately.
const CONNECTIONS_MAX: usize = 128;
/// The timeout for reading a request's headers, which also limits how long a connection may idle.
const HEADER_READ_TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum number of concurrent requests on an HTTP/2 connection.
const HTTP2_STREAMS_MAX: u32 = 4;
/// The age at which an HTTP/2 connection is closed, so that an idle one frees its slot.
const HTTP2_AGE_MAX: Duration = Duration::from_mins(5);
/// The delay after a failed accept, for example when file descriptors are exhausted.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// The handle of the thread that serves the metrics listeners.
#[derive(Debug)]
pub struct MetricsServer {
    thread: JoinHandle<()>,
    stop: watch::Sender<bool>,
}

impl MetricsServer {
    /// Starts serving the listeners, each paired with its configured URL. Returns `None` if there
    /// are none.
    pub fn start(
        listeners: Vec<(String, ClientListener)>,
        exporter: &Exporter,
    ) -> io::Result<Option<Self>> {
        if listeners.is_empty() {
            return Ok(None);
        }

        let runtime = quoin_critical_task::runtime()?;
        let (stop, stopped) = watch::channel(false);
        let exporter = Arc::new(exporter.clone());
        let body = move || runtime.block_on(serve_all(listeners, exporter, stopped));
        let thread = quoin_critical_task::spawn_thread("metrics", body)?;
        Ok(Some(Self { thread, stop }))
    }

    /// Closes all connections and joins the thread.
    pub fn stop(self) {
        self.stop.send_replace(true);
        if self.thread.join().is_err() {
            log::warn!("the metrics thread panicked");
        }
    }
}

async fn serve_all(
    listeners: Vec<(String, ClientListener)>,
    exporter: Arc<Exporter>,
    mut stopped: watch::Receiver<bool>,
) {
    let mut serving = JoinSet::new();
    for (url, listener) in listeners {
        log::info!("serving metrics", "address" => url.clone());
        let exporter = Arc::clone(&exporter);
        serving.spawn(async move {
            if let Err(error) = serve(listener, exporter).await {
                log::error!("stopped serving metrics", "address" => url,
                    "error" => error.to_string());
            }
        });
    }

    // Returning drops the runtime, which cancels any requests in flight.
    drop(stopped.wait_for(|stopped| *stopped).await);
}

async fn serve(listener: ClientListener, exporter: Arc<Exporter>) -> io::Result<()> {
    let ClientListener { socket, tls, .. } = listener;
    let listener = socket.attach()?;
    let mut connections = JoinSet::new();
    loop {
        let accepted = tokio::select! {
            Some(_) = connections.join_next() => continue,
            accepted = listener.accept() => accepted,
        };

        match accepted {
            Ok(stream) if connections.len() < CONNECTIONS_MAX => {
                let exporter = Arc::clone(&exporter);
                let tls = tls.clone();
                connections.spawn(async move {
                    if let Some(stream) = tls::open(stream, tls.as_deref()).await {
                        serve_connection(stream, exporter).await;
                    }
                });
            }
            Ok(_) => log::warn!("too many connections to a metrics listener"),
            Err(error) => {
                log::warn!("failed to accept a connection", "error" => error.to_string());
                tokio::time::sleep(ACCEPT_BACKOFF).await;
            }
        }
    }
}

/// Serves one client. Its disconnects are not worth logging.
async fn serve_connection(stream: MaybeTlsStream, exporter: Arc<Exporter>) {
    let is_http2 = stream.alpn_protocol() == Some(b"h2");
    let stream = TokioIo::new(stream);
    let service = service_fn(|request| {
        let exporter = Arc::clone(&exporter);
        async move { Ok::<_, !>(handle_metrics(exporter, request).await) }
    });

    if is_http2 {
        let mut builder = http2::Builder::new(TokioExecutor::new());
        builder.max_concurrent_streams(HTTP2_STREAMS_MAX);
        let mut connection = pin!(builder.serve_connection(stream, service));
        if timeout(HTTP2_AGE_MAX, &mut connection).await.is_err() {
            connection.as_mut().graceful_shutdown();
            timeout(HEADER_READ_TIMEOUT, connection).await.ok();
        }
    } else {
        let mut builder = http1::Builder::new();
        builder.timer(TokioTimer::new()).header_read_timeout(HEADER_READ_TIMEOUT);
        builder.serve_connection(stream, service).await.ok();
    }
}
