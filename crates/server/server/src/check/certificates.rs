//! Checks the TLS settings with the loaders of startup, and the certificates with real handshakes
//! over a socket pair, so that the rules are those of a running member.

use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use quoin_config::ProblemSeverity::{self, Error, Warning};
use quoin_config::{Config, Url};
use quoin_frontend::tls;
use quoin_socket::Socket;
use quoin_tls::{
    Acceptor, AlpnProtocols, Connector, TlsOptions, unsupported_keys_of_file, validity_of_file,
};
use tokio::net::UnixStream;

use super::capture::{CheckPurpose, GENERATED, Report};
use crate::boot::BootError;
use crate::boot::listeners::{check_metrics_tls, client_and_metrics_urls};

/// A certificate that expires within this many days is reported, as by `etcdctl diagnose`.
const EXPIRY_WARNING_DAYS: u64 = 14;
const HOUR_S: u64 = 60 * 60;
const DAY_S: u64 = 24 * HOUR_S;

const CLIENT_FLAGS: [&str; 8] = [
    "cert-file",
    "key-file",
    "trusted-ca-file",
    "client-crl-file",
    "client-cert-auth",
    "cipher-suites",
    "listen-client-urls",
    "listen-client-http-urls",
];
const PEER_FLAGS: [&str; 9] = [
    "peer-cert-file",
    "peer-key-file",
    "peer-client-cert-file",
    "peer-client-key-file",
    "peer-trusted-ca-file",
    "peer-crl-file",
    "peer-client-cert-auth",
    "cipher-suites",
    "listen-peer-urls",
];

/// A listener's certificate, and the CA and names against which it is verified.
struct ServedCertificate<'a> {
    flag: &'static str,
    file: &'a str,
    key_file: &'a str,
    ca_file: &'a str,
    advertised: &'a [Url],
    /// The severity if the certificate cannot serve.
    unfit: ProblemSeverity,
    /// Whether those who connect use `ca_file` too. Clients may know the server by another CA.
    verifies_itself: bool,
}

/// Checks the certificates and CAs of the client and peer ports.
pub(super) fn check(config: &Config, report: &mut Report) {
    let config = &without_generation(config);
    let client_listener = report.step(&CLIENT_FLAGS, client_acceptor(config)).flatten();
    let peer_tls = report.step(&PEER_FLAGS, tls::peers(config));
    let peer_listener = peer_tls.and_then(|peer_tls| peer_tls.acceptor);

    let has_tls_peers = report.purpose == CheckPurpose::Replacement { has_tls_peers: true };
    let for_peers = if has_tls_peers { Error } else { report.mistake() };

    let client = ServedCertificate {
        flag: "cert-file",
        file: &config.cert_file,
        key_file: &config.key_file,
        ca_file: &config.trusted_ca_file,
        advertised: &config.advertise_client_urls,
        unfit: report.mistake(),
        verifies_itself: false,
    };
    let peer = ServedCertificate {
        flag: "peer-cert-file",
        file: &config.peer_cert_file,
        key_file: &config.peer_key_file,
        ca_file: &config.peer_trusted_ca_file,
        advertised: &config.initial_advertise_peer_urls,
        unfit: for_peers,
        verifies_itself: true,
    };
    check_served(&client, report);
    let is_peer_valid = check_served(&peer, report);

    let is_dialer_valid = match config.peer_client_cert_file.as_str() {
        "" => is_peer_valid,
        file => check_dates("peer-client-cert-file", file, for_peers, report),
    };
    if is_dialer_valid && let Some(listener) = peer_listener {
        check_dialer(config, &listener, for_peers, report);
    }

    // etcd serves the clients of a weak CA. Each peer's own check shows whether it has one.
    let loses_clients = report.purpose != CheckPurpose::Review && client_listener.is_some();
    let weak = if loses_clients { Error } else { Warning };
    check_ca("trusted-ca-file", &config.trusted_ca_file, weak, report);
    check_ca("peer-trusted-ca-file", &config.peer_trusted_ca_file, Warning, report);
}

/// Checks a CA file by itself, because the loaders stop at an unusable certificate before it.
/// `weak` is the severity of a CA whose signatures quoin cannot verify.
fn check_ca(flag: &str, file: &str, weak: ProblemSeverity, report: &mut Report) {
    if file.is_empty() {
        return;
    }

    if let Err(error) = connector_trusting(file) {
        report.add(report.mistake(), &[flag], error.to_string());
    }
    for reason in unsupported_keys_of_file(file) {
        let message = format!(
            "quoin rejects the certificates of a CA in {file}, which has an {reason}; replace \
             that CA, or remove it if it is unused"
        );
        report.add(weak, &[flag], message);
    }
    // A bundle may keep an expired CA next to its successor.
    check_dates(flag, file, Warning, report);
}

/// Returns a connector that trusts the CAs in `ca_file`, or the system's if that is empty.
fn connector_trusting(ca_file: &str) -> Result<Connector, BootError> {
    Connector::new(TlsOptions { trusted_ca_file: ca_file.to_owned(), ..TlsOptions::default() })
        .map_err(BootError::Tls)
}

/// Returns a configuration in which auto TLS writes nothing. The loaders then validate the other
/// settings before they fail to open [`GENERATED`].
fn without_generation(config: &Config) -> Config {
    let mut config = tls::effective_for_peers(&tls::effective_for_clients(config));

    if config.auto_tls && config.cert_file.is_empty() && config.key_file.is_empty() {
        config.auto_tls = false;
        config.cert_file = GENERATED.to_owned();
        config.key_file = GENERATED.to_owned();
    }

    if config.peer_auto_tls && config.peer_cert_file.is_empty() && config.peer_key_file.is_empty() {
        config.peer_auto_tls = false;
        config.peer_cert_file = GENERATED.to_owned();
        config.peer_key_file = GENERATED.to_owned();
    }
    config
}

fn client_acceptor(config: &Config) -> Result<Option<Arc<Acceptor>>, BootError> {
    let settings = tls::settings(config).map_err(BootError::Tls)?;
    check_metrics_tls(config, settings.as_ref())?;
    tls::acceptor(settings.as_ref(), &client_and_metrics_urls(config), AlpnProtocols::default())
        .map_err(BootError::Tls)
}

/// Connects to the certificate under each advertised name. Returns whether it is within its
/// validity period and has a trusted issuer.
fn check_served(served: &ServedCertificate<'_>, report: &mut Report) -> bool {
    let ServedCertificate { flag, file, key_file, ca_file, advertised, unfit, verifies_itself } =
        *served;
    let untrusted = if verifies_itself { unfit } else { Warning };
    if !check_dates(flag, file, unfit, report) {
        return false;
    }

    let options = TlsOptions {
        cert_file: file.to_owned(),
        key_file: key_file.to_owned(),
        ..TlsOptions::default()
    };
    // The loaders have reported an unusable pair, unless no URL uses it.
    let Ok(listener) = Acceptor::new(options) else { return false };
    let verify = |trusted: &str, host: &str| {
        let connector = connector_trusting(trusted).ok()?;
        handshake(&connector, &listener, host).client_error
    };

    let mut is_trusted = true;
    for url in advertised.iter().filter(|url| url.is_tls() && !url.is_unix()) {
        // A certificate that is its own CA can fail only for its names and usages.
        let own_fault = verify(file, url.host());
        if let Some(reason) = &own_fault {
            report.add(unfit, &[flag], format!("{file} cannot serve {url}: {reason}"));
        }

        // Without a CA file, members use the system's CAs, and clients use their own.
        if ca_file.is_empty() && !verifies_itself {
            continue;
        }
        let Some(reason) = verify(ca_file, url.host()) else { continue };
        if own_fault.as_ref() == Some(&reason) {
            continue;
        }

        let ca = if ca_file.is_empty() { "the system's CAs" } else { ca_file };
        report.add(untrusted, &[flag], format!("{file} does not verify against {ca}: {reason}"));
        is_trusted = false;
    }
    is_trusted
}

/// Checks that a peer with this member's settings would accept this member's connections.
fn check_dialer(
    config: &Config,
    listener: &Acceptor,
    rejected: ProblemSeverity,
    report: &mut Report,
) {
    let (flag, file, key_file) = match config.peer_client_cert_file.as_str() {
        "" => ("peer-cert-file", &config.peer_cert_file, &config.peer_key_file),
        _ => ("peer-client-cert-file", &config.peer_client_cert_file, &config.peer_client_key_file),
    };
    let options = TlsOptions {
        cert_file: file.clone(),
        key_file: key_file.clone(),
        trusts_all: true,
        protocols: AlpnProtocols::Http1,
        ..TlsOptions::default()
    };
    let Ok(dialer) = Connector::new(options) else { return };
    let rejection = |listener: &Acceptor| handshake(&dialer, listener, "localhost").server_error;

    // A member's allowlist need not include the member itself.
    let for_any_name = Acceptor::new(TlsOptions {
        allowed_common_names: Vec::new(),
        allowed_host_names: Vec::new(),
        ..listener.settings().clone()
    });
    let certain = for_any_name.ok().and_then(|it| rejection(&it));
    let severity = if certain.is_some() { rejected } else { Warning };

    let Some(reason) = certain.or_else(|| rejection(listener)) else { return };
    report.add(severity, &[flag], format!("peers reject {file} as a client certificate: {reason}"));
}

/// Checks the validity period of the first certificate in `file`, and returns whether it is
/// readable and valid. `outside` is the severity of a time outside that period.
fn check_dates(flag: &str, file: &str, outside: ProblemSeverity, report: &mut Report) -> bool {
    // The loaders have reported a file without a certificate.
    let Ok(period) = validity_of_file(file) else { return false };
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    let start = period.not_before.as_secs();
    let end = period.not_after.as_secs();

    if now > end {
        report.add(outside, &[flag], format!("{file} expired {} ago", span(now - end)));
    } else if now < start {
        let message = format!("{file} is not valid for another {}", span(start - now));
        report.add(outside, &[flag], message);
    } else if end - now < EXPIRY_WARNING_DAYS * DAY_S {
        report.add(Warning, &[flag], format!("{file} expires in {}", span(end - now)));
    }
    (start..=end).contains(&now)
}

/// Formats a number of seconds in minutes, hours or days.
fn span(seconds: u64) -> String {
    if seconds < 2 * HOUR_S {
        format!("{} min", seconds.div_ceil(60))
    } else if seconds < 2 * DAY_S {
        format!("{} hours", seconds / HOUR_S)
    } else {
        format!("{} days", seconds / DAY_S)
    }
}

/// The reason for which each side failed a handshake.
struct HandshakeErrors {
    client_error: Option<String>,
    server_error: Option<String>,
}

/// Runs a handshake over a socket pair, in which `client` expects the name `host`.
fn handshake(client: &Connector, server: &Acceptor, host: &str) -> HandshakeErrors {
    let attempt = async {
        let (near, far) = UnixStream::pair()?;
        let (connected, accepted) = tokio::join!(
            client.connect(Socket::Unix(near), host),
            server.accept(Socket::Unix(far))
        );
        Ok(HandshakeErrors {
            client_error: connected.err().map(|error| quoin_tls::reason(&error)),
            server_error: accepted.err().map(|rejected| rejected.reason),
        })
    };

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.and_then(|runtime| runtime.block_on(attempt)).unwrap_or_else(|error| {
        let reason = Some(format!("cannot test a handshake: {error}"));
        HandshakeErrors { client_error: reason.clone(), server_error: reason }
    })
}
