//! Diagnoses why a command timed out or could not connect.
//!
//! etcdctl reports both a TLS mismatch and a lost quorum as `context deadline exceeded`, and
//! scripts match that line. After such an error, this module probes `/health` and prints the real
//! cause on a `Cause:` line before the error. The probe sends no password.
//!
//! If the probe finds nothing, an interactive session gets the errors of the failed attempts, which
//! a script gets as log lines.

use std::collections::BTreeMap;
use std::io::IsTerminal as _;
use std::sync::OnceLock;
use std::time::Duration;

use parking_lot::Mutex;
use quoin_api::error::Error as EtcdError;
use quoin_cli::exit::Exit;
use quoin_cli::{output, progress};
use quoin_client::v2::fetch;
use quoin_client::{
    Client, Code, ConnectFailure, ConnectStage, ConnectionFailure, Error, Options, Tls,
};
use quoin_gocompat::UrlParts;
use quoin_tls::TlsRejection;

use crate::errors::{RequestFailure, reasons};
use crate::runtime;
use crate::target::without_user;
use crate::v2::Servers;

/// The failures that hide their root cause.
const GENERIC_FAILURES: [RequestFailure; 4] = [
    RequestFailure::Etcd(EtcdError::ContextDeadlineExceeded),
    RequestFailure::Etcd(EtcdError::Timeout),
    RequestFailure::Etcd(EtcdError::Unhealthy),
    RequestFailure::NoServer,
];
const PROBE_TIME_MAX: Duration = Duration::from_millis(500);
const PROBES_MAX: usize = 5;

/// The words that grpc-go puts around a connection error, which tell a person nothing.
const BALANCER_PREFIX: &str = "latest balancer error: connection error: desc = \"";
const DIAL_PREFIX: &str = "transport: Error while dialing: ";

static SERVERS: OnceLock<Servers> = OnceLock::new();
/// The latest attempt's error for each endpoint that was unreachable or unavailable.
static ATTEMPTS: Mutex<BTreeMap<String, String>> = Mutex::new(BTreeMap::new());

/// Records the servers of the running command, for later probing.
pub(crate) fn remember(servers: Servers) {
    SERVERS.get_or_init(|| servers);
}

/// Returns the servers of the running command, once it has read its flags.
pub(crate) fn servers() -> Option<&'static Servers> {
    SERVERS.get()
}

/// Records why an attempt on `endpoint` failed, if the command's error could hide that.
pub(crate) fn note_attempt(endpoint: &str, error: &Error) {
    if let Some(cause) = hidden_cause(error) {
        ATTEMPTS.lock().insert(endpoint.to_owned(), cause);
    }
}

/// Describes the errors that the client retries until they end as a plain deadline.
fn hidden_cause(error: &Error) -> Option<String> {
    let Error::Deadline { unreachable: Some(ConnectionFailure(reason)) } = error else {
        return (error.code() == Some(Code::Unavailable)).then(|| error.to_string());
    };

    let quoted = reason.strip_prefix(BALANCER_PREFIX).and_then(|rest| rest.strip_suffix('"'));
    let reason = quoted.unwrap_or(reason);
    Some(reason.strip_prefix(DIAL_PREFIX).unwrap_or(reason).to_owned())
}

/// Returns whether a command failed because it could not reach the cluster.
pub(crate) fn is_generic(exit: &Exit) -> bool {
    reasons(exit).iter().any(|reason| GENERIC_FAILURES.contains(reason))
}

/// Prints the root cause of `exit` if it is one of the generic connection errors.
pub(crate) fn explain(exit: &Exit) {
    match exit.cause() {
        // Some commands report no attempts.
        Some(error @ Error::Deadline { .. }) => {
            let is_unreported = ATTEMPTS.lock().is_empty();
            if is_unreported && progress::is_interactive() {
                note_attempt("", error);
            }
        }
        // Any other error already is that of the last attempt.
        Some(_) | None => ATTEMPTS.lock().clear(),
    }

    // Scripts that set `ETCDCTL_API=2` get exactly the output of etcd's v2 tool.
    let is_v2_script = std::env::var_os("ETCDCTL_API").is_some_and(|version| version == "2")
        && !std::io::stderr().is_terminal();
    if !is_v2_script
        && is_generic(exit)
        && let Ok(runtime) = runtime::new()
    {
        runtime::block_on(&runtime, Box::pin(report()));
        runtime.shutdown_background();
    }
}

/// Prints the first cause that a probe of the command's servers finds, or else the errors of the
/// failed attempts.
pub(crate) async fn report() {
    let Some(Servers { urls, tls, .. }) = SERVERS.get() else { return };
    let probe = |url: &String| tokio::spawn(find(url.clone(), tls));
    let probes: Vec<_> = urls.iter().take(PROBES_MAX).map(probe).collect();
    for probe in probes {
        if let Ok(Some(cause)) = probe.await {
            return output::eprint(&format!("Cause: {cause}.\n"));
        }
    }

    let attempts = std::mem::take(&mut *ATTEMPTS.lock());
    for cause in attempts.into_values() {
        output::eprint(&format!("Cause: {cause}.\n"));
    }
}

async fn find(url: String, tls: &Tls) -> Option<String> {
    let url = without_user(&url);
    let UrlParts { scheme, authority, path, .. } = UrlParts::split(&url).ok()?;
    let address = &format!("{authority}{}", path.trim_end_matches('/'));
    match health(&scheme, address, tls).await {
        Some(body) if body.contains("RAFT NO LEADER") => {
            return Some(format!(
                "{address} has no leader; a majority of the members must be running and connected"
            ));
        }
        Some(body) if body.starts_with('{') => return None,
        // Go servers respond to plain HTTP on a TLS port with a plain-text error.
        Some(_) | None => {}
    }

    if scheme == "https" {
        let failure = handshake(address, tls.clone()).await.err()?;
        if let Some(rejection) = failure.rejection {
            return Some(explain_rejection(address, rejection, &failure.reason, tls));
        }
        let plain = health("http", address, tls).await?;
        let cause = "does not use TLS; use http:// in --endpoints, and no TLS flags";
        return plain.starts_with('{').then(|| format!("{address} {cause}"));
    }

    let secure = handshake(address, Tls { trusts_all: true, ..Tls::default() }).await;
    let is_tls =
        secure.err().is_none_or(|it| it.rejection.is_some() || it.stage == ConnectStage::Preface);
    let cause = "requires TLS; use https:// in --endpoints, and name its CA with --cacert";
    is_tls.then(|| format!("{address} {cause}"))
}

fn explain_rejection(address: &str, rejection: TlsRejection, reason: &str, tls: &Tls) -> String {
    match rejection {
        TlsRejection::ServerCertificate => format!(
            "the certificate of {address} is not trusted ({reason}); name the CA that signed it \
             with --cacert, and check the host in --endpoints and the clock"
        ),
        TlsRejection::ClientCertificate if tls.cert_file.is_empty() => {
            format!("{address} requires a client certificate; pass one with --cert and --key")
        }
        TlsRejection::ClientCertificate => {
            format!("{address} rejected the client certificate ({reason}); check --cert")
        }
        TlsRejection::Alert => format!("{address} rejected the TLS handshake ({reason})"),
    }
}

/// Opens one TLS connection. Files that cannot be loaded are the command's own error, not a cause.
async fn handshake(address: &str, tls: Tls) -> Result<(), ConnectFailure> {
    let endpoints = vec![format!("https://{address}")];
    let options =
        Options { endpoints, tls: Some(tls), dial_timeout: PROBE_TIME_MAX, ..Options::default() };
    let Ok(client) = Client::connect_for_status(options) else { return Ok(()) };
    client.connected().await
}

/// Returns the body of `/health`, or `None` if the request fails.
async fn health(scheme: &str, address: &str, tls: &Tls) -> Option<String> {
    let url = format!("{scheme}://{address}/health");
    let page = tokio::time::timeout(PROBE_TIME_MAX, fetch(&url, tls, PROBE_TIME_MAX)).await;
    Some(String::from_utf8_lossy(&page.ok()?.ok()?).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_retried_errors_are_hidden() {
        let reason = format!("{BALANCER_PREFIX}{DIAL_PREFIX}dial tcp a:1: refused\"");
        let unreachable = |reason| Error::Deadline { unreachable: Some(ConnectionFailure(reason)) };
        let no_leader = EtcdError::NoLeader;
        for (error, expected) in [
            (unreachable(reason), Some("dial tcp a:1: refused")),
            (unreachable("other".to_owned()), Some("other")),
            (Error::Deadline { unreachable: None }, None),
            (Error::Server(no_leader), Some(no_leader.message())),
            (Error::Server(EtcdError::PermissionDenied), None),
        ] {
            assert_eq!(hidden_cause(&error).as_deref(), expected, "{error:?}");
        }
    }
}
