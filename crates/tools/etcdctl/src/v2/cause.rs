//! Diagnoses why a command timed out or could not connect.
//!
//! etcdctl reports both a TLS mismatch and a lost quorum as `context deadline exceeded`, and
//! scripts match that line. After such an error, this module probes `/health` and prints the real
//! cause on a `RejectionCause:` line before the error. The probe sends no password.

use std::io::IsTerminal as _;
use std::sync::OnceLock;
use std::time::Duration;

use quoin_cli::exit::Exit;
use quoin_cli::output;
use quoin_client::Tls;
use quoin_client::v2::fetch;

use crate::v2::Servers;

/// Error messages that hide their root cause.
const GENERIC_ERRORS: [&str; 4] = [
    "context deadline exceeded",
    "request timed out",
    "unavailable or misconfigured",
    "unhealthy cluster",
];
const PROBE_TIME_MAX: Duration = Duration::from_millis(500);
const PROBES_MAX: usize = 5;

static SERVERS: OnceLock<Servers> = OnceLock::new();

/// Records the servers of the running command, for later probing.
pub(crate) fn remember(servers: Servers) {
    SERVERS.get_or_init(|| servers);
}

/// Returns the servers of the running command, once it has read its flags.
pub(crate) fn servers() -> Option<&'static Servers> {
    SERVERS.get()
}

/// Returns whether a command failed because it could not reach the cluster.
pub(crate) fn is_generic(exit: &Exit) -> bool {
    GENERIC_ERRORS.iter().any(|text| exit.text().contains(text))
}

/// Prints the root cause of `exit` if its message is one of the generic connection errors.
pub(crate) fn explain(exit: &Exit) {
    // Scripts that set `ETCDCTL_API=2` get exactly the output of etcd's v2 tool.
    let is_v2_script = std::env::var_os("ETCDCTL_API").is_some_and(|version| version == "2")
        && !std::io::stderr().is_terminal();
    if !is_v2_script
        && is_generic(exit)
        && let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_all().build()
    {
        runtime.block_on(report());
        runtime.shutdown_background();
    }
}

/// Probes the command's servers and prints the first cause that it finds.
pub(crate) async fn report() {
    let Some(Servers { urls, tls, .. }) = SERVERS.get() else { return };
    let probe = |url: &String| tokio::spawn(find(url.clone(), tls));
    let probes: Vec<_> = urls.iter().take(PROBES_MAX).map(probe).collect();
    for probe in probes {
        if let Ok(Some(cause)) = probe.await {
            return output::eprint(&format!("Cause: {cause}.\n"));
        }
    }
}

async fn find(url: String, tls: &Tls) -> Option<String> {
    let (scheme, address) = url.split_once("://")?;
    let address = address.rsplit('@').next()?.trim_end_matches('/');
    let error = match health(scheme, address, tls).await? {
        Ok(body) if body.contains("RAFT NO LEADER") => {
            return Some(format!(
                "{address} has no leader; a majority of the members must be running and connected"
            ));
        }
        Ok(body) if body.starts_with('{') => return None,
        // Go servers respond to plain HTTP on a TLS port with a plain-text error.
        Ok(text) | Err(text) => text,
    };
    if let Some(cause) = explain_handshake_error(address, &error, tls) {
        return Some(cause);
    }
    if scheme == "https" {
        let plain = health("http", address, tls).await?.ok()?;
        let cause = "does not use TLS; use http:// in --endpoints, and no TLS flags";
        return plain.starts_with('{').then(|| format!("{address} {cause}"));
    }
    let secure = health("https", address, &Tls { trusts_all: true, ..Tls::default() }).await?;
    let cause = "requires TLS; use https:// in --endpoints, and name its CA with --cacert";
    let is_tls = secure.err().is_none_or(|error| error.contains("remote error: tls:"));
    is_tls.then(|| format!("{address} {cause}"))
}

/// Explains a TLS handshake error. Returns `None` if `error` is not one.
fn explain_handshake_error(address: &str, error: &str, tls: &Tls) -> Option<String> {
    if let Some(at) = error.find("x509: ") {
        let remedy = match error.contains("unknown authority") {
            true => "name the CA that signed it with --cacert",
            false => "check the host in --endpoints, the certificate and the clock",
        };
        let reason = &error[at..];
        return Some(format!("the certificate of {address} is not trusted ({reason}); {remedy}"));
    }
    let (_, alert) = error.split_once("remote error: ")?;
    if !alert.contains("certificate") {
        return Some(format!("{address} rejected the TLS handshake ({alert})"));
    }
    Some(match tls.cert_file.is_empty() {
        true => format!("{address} requires a client certificate; pass one with --cert and --key"),
        false => format!("{address} rejected the client certificate ({alert}); check --cert"),
    })
}

/// Returns the body of `/health` or the error message, or `None` if the probe times out.
async fn health(scheme: &str, address: &str, tls: &Tls) -> Option<Result<String, String>> {
    let url = format!("{scheme}://{address}/health");
    let page = tokio::time::timeout(PROBE_TIME_MAX, fetch(&url, tls, PROBE_TIME_MAX)).await.ok()?;
    Some(page.map(|body| String::from_utf8_lossy(&body).into_owned()).map_err(|it| it.to_string()))
}
