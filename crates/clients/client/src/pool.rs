//! A connection pool with one background task per endpoint and round-robin selection.
//!
//! Invariants:
//! - A lost connection is redialed immediately, or after `MIN_BACKOFF` if it was short-lived.
//! - A failed dial is retried with exponential backoff, up to `MAX_BACKOFF`.
//! - The order of the endpoints is random, so that short-lived clients spread over them.
//! - Dropping the pool aborts its tasks.
//!
//! See `call` for RPC retries.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http::uri::PathAndQuery;
use parking_lot::Mutex;
use quoin_api::BytesCodec;
use quoin_api::error::Error as EtcdError;
use quoin_api::rpc::Rpc;
use quoin_tls::AlpnProtocols;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout_at};
use tonic::Request;
use tonic::client::Grpc;
use tonic::metadata::MetadataValue;

use crate::connection::{Driver, EndpointConnection};
use crate::endpoint::{Endpoint, Security};
use crate::tls::{Handshake, Tls, TlsPem};
use crate::{ConnectFailure, ConnectStage, Error, Options};

const MIN_BACKOFF: Duration = Duration::from_millis(20);
const MAX_BACKOFF: Duration = Duration::from_secs(20);
/// A connection that stayed open at least this long is redialed without backoff.
const STABLE: Duration = Duration::from_secs(1);

/// How long a request waits for a member with a leader, and how often one without is asked again.
const LEADER_WAIT: Duration = Duration::from_millis(500);

/// When a new connection is ready for requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Readiness {
    /// When the server has sent its HTTP/2 preface.
    Preface,
    /// After this time even without the preface.
    PrefaceOrAfter(Duration),
    /// When the member has a leader, or no other member has one.
    Leader,
}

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
    /// Connected to a member that is not known to have a leader. It is used only if no endpoint is
    /// up, and not before `usable_at` while another one may still come up.
    Standby {
        connection: EndpointConnection,
        usable_at: Instant,
        has_responded: bool,
    },
    /// Not connected. Holds the last error, or `None` before the first failure.
    Down(Option<ConnectFailure>),
}

impl Pool {
    /// Starts connecting to all endpoints.
    pub(crate) fn open(
        endpoints: &[String],
        options: &Options,
        pem: &TlsPem,
        readiness: Readiness,
    ) -> Result<Self, Error> {
        let parsed: Vec<Endpoint> = endpoints.iter().map(|text| Endpoint::parse(text)).collect();
        let handshake = Self::tls_handshake(&parsed, options, pem)?;

        let first = parsed.first().map(|endpoint| endpoint.authority.clone());
        let slots = Arc::new(EndpointSlots {
            states: Mutex::new(vec![EndpointState::Down(None); parsed.len()]),
            changed: watch::Sender::new(0),
        });

        let keep = |(index, endpoint)| {
            let reconnector = Reconnector {
                index,
                endpoint,
                handshake: handshake.clone(),
                slots: slots.clone(),
                options: options.clone(),
                readiness,
            };
            tokio::spawn(reconnector.keep())
        };

        // The first request goes to the first connection that is ready.
        let mut order: Vec<(usize, Endpoint)> = parsed.into_iter().enumerate().collect();
        fastrand::shuffle(&mut order);
        let cursor = AtomicUsize::new(order.first().map_or(0, |(index, _)| *index));
        let tasks = order.into_iter().map(keep).collect();
        Ok(Self { slots, cursor, tasks, first: first.unwrap_or_default() })
    }

    /// Returns the TLS handshake for all `endpoints`, or `None` if they use no TLS.
    fn tls_handshake(
        endpoints: &[Endpoint],
        options: &Options,
        pem: &TlsPem,
    ) -> Result<Option<Handshake>, Error> {
        let handshake =
            |tls: &Tls| Handshake::with_pem(tls, pem, AlpnProtocols::Http2).map_err(Error::Tls);
        // As in etcd, invalid TLS files are an error even if no endpoint uses TLS.
        let given = options.tls.as_ref().map(handshake).transpose()?;

        // As in etcd, the scheme of the first endpoint decides whether all endpoints use TLS.
        Ok(match endpoints.first().map(|first| first.security) {
            Some(Security::Tls) if given.is_none() => Some(handshake(&Tls::default())?),
            Some(Security::Tls | Security::Unspecified) => given,
            Some(Security::Plain) | None => None,
        })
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
            match self.slots.standby_usable_at() {
                Some(due) => drop(timeout_at(due, changed.changed()).await),
                None => drop(changed.changed().await),
            }
        }
    }

    fn next_open(&self) -> Option<EndpointConnection> {
        let states = self.slots.states.lock();
        let is_settled = !states.iter().any(|state| {
            matches!(
                state,
                EndpointState::Down(None) | EndpointState::Standby { has_responded: false, .. }
            )
        });

        let mut standby = None;
        for _ in 0..states.len() {
            let cursor = self.cursor.fetch_add(1, Ordering::Relaxed) % states.len();
            match &states[cursor] {
                EndpointState::Up(connection) if connection.is_open() => {
                    return Some(connection.clone());
                }
                EndpointState::Standby { connection, usable_at, .. }
                    if connection.is_open() && (is_settled || *usable_at <= Instant::now()) =>
                {
                    standby = Some(connection);
                }
                EndpointState::Up(_) | EndpointState::Standby { .. } | EndpointState::Down(_) => {}
            }
        }

        // The cursor has come full circle, so move it on for the next request.
        self.cursor.fetch_add(usize::from(standby.is_some()), Ordering::Relaxed);
        standby.cloned()
    }

    /// Returns whether any endpoint has a connection.
    pub(crate) fn is_connected(&self) -> bool {
        self.slots.states.lock().iter().any(|state| !matches!(state, EndpointState::Down(_)))
    }

    /// Waits until an endpoint has a connection, or has failed to get one.
    pub(crate) async fn connected(&self) -> Result<(), ConnectFailure> {
        let mut changed = self.slots.changed.subscribe();
        while !self.is_connected() {
            if let Some(failure) = self.last_failure() {
                return Err(failure);
            }
            drop(changed.changed().await);
        }
        Ok(())
    }

    /// Returns the last connection error of the first endpoint that has one.
    pub(crate) fn last_failure(&self) -> Option<ConnectFailure> {
        self.slots.states.lock().iter().find_map(|state| match state {
            EndpointState::Down(reason) => reason.clone(),
            EndpointState::Up(_) | EndpointState::Standby { .. } => None,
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
    /// Returns when the first open standby becomes usable.
    fn standby_usable_at(&self) -> Option<Instant> {
        let due = |state: &EndpointState| match state {
            EndpointState::Standby { connection, usable_at, .. } if connection.is_open() => {
                Some(*usable_at)
            }
            EndpointState::Standby { .. } | EndpointState::Up(_) | EndpointState::Down(_) => None,
        };
        self.states.lock().iter().filter_map(due).min()
    }

    fn set(&self, index: usize, state: EndpointState) {
        self.states.lock()[index] = state;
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
    readiness: Readiness,
}

impl Reconnector {
    async fn keep(self) {
        let mut backoff = MIN_BACKOFF;
        loop {
            match self.dial().await {
                Ok((connection, driver)) => {
                    let since = Instant::now();
                    let closed = tokio::select! {
                        closed = driver => closed,
                        never = self.offer(connection) => never,
                    };

                    let reason = match closed {
                        Ok(()) => "connection closed by the server".to_owned(),
                        Err(error) => format!("connection lost: {error}"),
                    };
                    let failure = ConnectFailure::new(ConnectStage::Lost, reason);
                    self.slots.set(self.index, EndpointState::Down(Some(failure)));
                    backoff = MIN_BACKOFF;
                    // Back off after a short-lived connection, to avoid a busy loop against a
                    // server that accepts and immediately closes.
                    if since.elapsed() >= STABLE {
                        continue;
                    }
                }
                Err(reason) => self.slots.set(self.index, EndpointState::Down(Some(reason))),
            }

            debug_assert!((MIN_BACKOFF..=MAX_BACKOFF).contains(&backoff), "the backoff is bounded");
            sleep(backoff).await;
            backoff = (backoff * 2).min(MAX_BACKOFF);
        }
    }

    /// Adds a connection to the pool, as a standby while its member has no leader.
    async fn offer(&self, connection: EndpointConnection) -> ! {
        if self.readiness == Readiness::Leader {
            let usable_at = Instant::now() + LEADER_WAIT;
            let standby = |has_responded| EndpointState::Standby {
                connection: connection.clone(),
                usable_at,
                has_responded,
            };
            self.slots.set(self.index, standby(false));
            while lacks_leader(connection.clone()).await {
                self.slots.set(self.index, standby(true));
                sleep(LEADER_WAIT).await;
            }
        }
        self.slots.set(self.index, EndpointState::Up(connection));
        std::future::pending().await
    }

    async fn dial(&self) -> Result<(EndpointConnection, Driver), ConnectFailure> {
        let preface_wait = match self.readiness {
            Readiness::PrefaceOrAfter(wait) => Some(wait),
            Readiness::Preface | Readiness::Leader => None,
        };
        let handshake = self.handshake.as_ref();
        EndpointConnection::dial(&self.endpoint, handshake, &self.options, preface_wait).await
    }
}

/// Asks a member whether it has a leader. A health check needs no login, and changes nothing.
async fn lacks_leader(connection: EndpointConnection) -> bool {
    let mut request = Request::new(Bytes::new());
    request.metadata_mut().insert("hasleader", MetadataValue::from_static("true"));
    let path = PathAndQuery::from_static(Rpc::HealthCheck.path());
    let origin = connection.origin.clone();

    let checked = Grpc::with_origin(connection, origin).unary(request, path, BytesCodec).await;
    let Err(error) = checked.map_err(Error::from) else { return false };
    error.is_withdrawal()
        || matches!(error, Error::Server(EtcdError::NoLeader | EtcdError::NotSupportedForLearner))
}
