//! A connection pool with one background task per endpoint and round-robin selection.
//!
//! Invariants:
//! - A lost connection is redialed immediately, or after `MIN_BACKOFF` if it was short-lived.
//! - A failed dial is retried with exponential backoff, up to `MAX_BACKOFF`.
//! - Dropping the pool aborts its tasks.
//!
//! See `call` for RPC retries.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use quoin_tls::AlpnProtocols;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use crate::connection::EndpointConnection;
use crate::endpoint::{Endpoint, Security};
use crate::tls::{Handshake, Tls};
use crate::{Error, Options};

const MIN_BACKOFF: Duration = Duration::from_millis(20);
const MAX_BACKOFF: Duration = Duration::from_secs(20);
/// A connection that stayed open at least this long is redialed without backoff.
const STABLE: Duration = Duration::from_secs(1);

/// Connections to a list of endpoints.
#[derive(Debug)]
pub(crate) struct Pool {
    slots: Arc<EndpointSlots>,
    cursor: AtomicUsize,
    tasks: Vec<JoinHandle<()>>,
    first: String,
}

/// The connection state of each endpoint, and a counter that notifies waiters of changes.
#[derive(Debug)]
struct EndpointSlots {
    states: Mutex<Vec<EndpointState>>,
    changed: watch::Sender<u64>,
}

#[derive(Clone, Debug)]
enum EndpointState {
    Up(EndpointConnection),
    /// Not connected. Holds the last error, or `None` before the first failure.
    Down(Option<String>),
}

impl Pool {
    /// Starts connecting to all endpoints. If `preface_wait` is set, a connection becomes ready
    /// after that time even without the server's HTTP/2 preface.
    pub(crate) fn open(
        endpoints: &[String],
        options: &Options,
        preface_wait: Option<Duration>,
    ) -> Result<Self, Error> {
        let parsed: Vec<Endpoint> = endpoints.iter().map(|text| Endpoint::parse(text)).collect();
        let handshake = |tls: &Tls| Handshake::new(tls, AlpnProtocols::Http2).map_err(Error::Tls);
        // As in etcd, invalid TLS files are an error even if no endpoint uses TLS.
        let given = options.tls.as_ref().map(handshake).transpose()?;
        // As in etcd, the scheme of the first endpoint decides whether all endpoints use TLS.
        let handshake = match parsed.first().map(|first| first.security) {
            Some(Security::Tls) if given.is_none() => Some(handshake(&Tls::default())?),
            Some(Security::Tls | Security::Unspecified) => given,
            Some(Security::Plain) | None => None,
        };
        let first = parsed.first().map(|endpoint| endpoint.authority.clone());
        let slots = Arc::new(EndpointSlots {
            states: Mutex::new(vec![EndpointState::Down(None); parsed.len()]),
            changed: watch::Sender::new(0),
        });
        let keep = |(index, endpoint)| {
            let (slots, handshake) = (slots.clone(), handshake.clone());
            let reconnector = Reconnector {
                index,
                endpoint,
                handshake,
                slots,
                options: options.clone(),
                preface_wait,
            };
            tokio::spawn(reconnector.keep())
        };
        let tasks = parsed.into_iter().enumerate().map(keep).collect();
        Ok(Self { slots, cursor: AtomicUsize::new(0), tasks, first: first.unwrap_or_default() })
    }

    /// Returns the first endpoint, which identifies the pool in logs.
    pub(crate) fn first(&self) -> &str {
        &self.first
    }

    /// Returns the number of endpoints.
    pub(crate) fn len(&self) -> usize {
        self.tasks.len()
    }

    /// Waits until a connection is ready and returns it, choosing round-robin.
    pub(crate) async fn next(&self) -> EndpointConnection {
        let mut changed = self.slots.changed.subscribe();
        loop {
            if let Some(connection) = self.next_open() {
                return connection;
            }
            // The sender lives in `self.slots`, so the channel cannot be closed.
            changed.changed().await.ok();
        }
    }

    fn next_open(&self) -> Option<EndpointConnection> {
        let states = self.slots.lock();
        let count = states.len();
        for _ in 0..count {
            let cursor = self.cursor.fetch_add(1, Ordering::Relaxed) % count;
            if let EndpointState::Up(connection) = &states[cursor]
                && connection.is_open()
            {
                return Some(connection.clone());
            }
        }
        None
    }

    /// Returns the last connection error of the first endpoint that has one.
    pub(crate) fn last_failure(&self) -> Option<String> {
        self.slots.lock().iter().find_map(|state| match state {
            EndpointState::Down(reason) => reason.clone(),
            EndpointState::Up(_) => None,
        })
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        for task in &self.tasks {
            task.abort();
        }
    }
}

impl EndpointSlots {
    fn lock(&self) -> std::sync::MutexGuard<'_, Vec<EndpointState>> {
        // Poisoning is harmless: each state is replaced in a single assignment.
        self.states.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn set(&self, index: usize, state: EndpointState) {
        self.lock()[index] = state;
        self.changed.send_modify(|count| *count = count.wrapping_add(1));
    }
}

/// The background task that keeps one endpoint connected.
struct Reconnector {
    index: usize,
    endpoint: Endpoint,
    /// The TLS connector, or `None` for plaintext.
    handshake: Option<Handshake>,
    slots: Arc<EndpointSlots>,
    options: Options,
    preface_wait: Option<Duration>,
}

impl Reconnector {
    async fn keep(self) {
        let mut backoff = MIN_BACKOFF;
        loop {
            match self.dial().await {
                Ok((connection, driver)) => {
                    let since = Instant::now();
                    self.slots.set(self.index, EndpointState::Up(connection));
                    let reason = match driver.await {
                        Ok(()) => "connection closed by the server".to_owned(),
                        Err(error) => format!("connection lost: {error}"),
                    };
                    self.slots.set(self.index, EndpointState::Down(Some(reason)));
                    backoff = MIN_BACKOFF;
                    // Back off after a short-lived connection, to avoid a busy loop against a
                    // server that accepts and immediately closes.
                    if since.elapsed() >= STABLE {
                        continue;
                    }
                }
                Err(reason) => self.slots.set(self.index, EndpointState::Down(Some(reason))),
            }
            sleep(backoff).await;
            backoff = (backoff * 2).min(MAX_BACKOFF);
        }
    }

    async fn dial(&self) -> Result<(EndpointConnection, crate::connection::Driver), String> {
        let dial = EndpointConnection::dial(
            &self.endpoint,
            self.handshake.as_ref(),
            &self.options,
            self.preface_wait,
        );
        if self.options.dial_timeout.is_zero() {
            return dial.await;
        }
        match timeout(self.options.dial_timeout, dial).await {
            Ok(dialed) => dialed,
            Err(_) => {
                let address = &self.endpoint.authority;
                Err(format!("Error while dialing: dial {address}: i/o timeout"))
            }
        }
    }
}
