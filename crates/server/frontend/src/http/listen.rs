//! Serves `/metrics` and the health endpoints on `--listen-metrics-urls`, over HTTP/1.
//!
//! A dedicated thread keeps them responsive while the network threads are busy with clients.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use quoin_log as log;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::handle_metrics;
use crate::exporter::Exporter;
use crate::tls::{self, ClientListener};

/// The maximum number of connections per listener. Further connections are closed immediately.
const CONNECTIONS_MAX: usize = 128;
/// The timeout for reading a request's headers, which also limits how long a connection may idle.
const HEADER_READ_TIMEOUT: Duration = Duration::from_secs(30);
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
                    let Some(stream) = tls::open(stream, tls.as_deref()).await else { return };
                    let service = service_fn(|request| {
                        let exporter = Arc::clone(&exporter);
                        async move { Ok::<_, Infallible>(handle_metrics(exporter, request).await) }
                    });
                    let connection = http1::Builder::new()
                        .timer(TokioTimer::new())
                        .header_read_timeout(HEADER_READ_TIMEOUT)
                        .serve_connection(TokioIo::new(stream), service);
                    // Client disconnects are not worth logging.
                    connection.await.ok();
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
