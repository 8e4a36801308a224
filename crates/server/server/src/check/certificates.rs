//! Checks the TLS settings with the loaders of startup, and the certificates with real handshakes
//! over a socket pair, so that the rules are those of a running member.

use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use quoin_config::ProblemSeverity::{self, Error, Warning};
use quoin_config::{Config, Url};
use quoin_frontend::tls;
use quoin_tls::{Acceptor, AlpnProtocols, Connector, Socket, TlsOptions, validity_of_file};
use tokio::net::UnixStream;

use super::capture::Report;
use crate::boot::listeners::check_metrics_tls;

/// A certificate that expires within this many days is reported, as by `etcdctl diagnose`.
const EXPIRY_WARNING_DAYS: u64 = 14;
const DAY_S: u64 = 24 * 60 * 60;
/// A placeholder for the files that auto TLS would write. No file has this path.
const GENERATED: &str = "/dev/null/generated";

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

/// A listener's certificate, and what those who connect expect of it.
struct ServedCertificate<'a> {
    flag: &'static str,
    file: &'a str,
    key_file: &'a str,
    ca_file: &'a str,
    advertised: &'a [Url],
    /// The severity if `ca_file` does not vouch for the certificate.
    untrusted: ProblemSeverity,
}

pub(super) fn check(config: &Config, report: &mut Report) {
    let config = &without_generation(config);
    report.bad_files.push(GENERATED.to_owned());
    let client_listener = client_acceptor(config);
    report.step(&CLIENT_FLAGS, client_listener);
    let peer_listener = report.step(&PEER_FLAGS, tls::peers(config)).and_then(|it| it.acceptor);
    let client = ServedCertificate {
        flag: "cert-file",
        file: &config.cert_file,
        key_file: &config.key_file,
        ca_file: &config.trusted_ca_file,
        advertised: &config.advertise_client_urls,
        // That file verifies clients, who may know the server by another CA.
        untrusted: Warning,
    };
    let peer = ServedCertificate {
        flag: "peer-cert-file",
        file: &config.peer_cert_file,
        key_file: &config.peer_key_file,
        ca_file: &config.peer_trusted_ca_file,
        advertised: &config.initial_advertise_peer_urls,
        untrusted: Error,
    };
    check_served(&client, report);
    let is_peer_valid = check_served(&peer, report);
    let is_dialer_valid = match config.peer_client_cert_file.as_str() {
        "" => is_peer_valid,
        file => check_dates("peer-client-cert-file", file, Error, report),
    };
    if let Some(listener) = peer_listener.filter(|_| is_dialer_valid) {
        check_dialer(config, &listener, report);
    }
    check_ca("trusted-ca-file", &config.trusted_ca_file, report);
    check_ca("peer-trusted-ca-file", &config.peer_trusted_ca_file, report);
}

/// Checks a CA file by itself, because the loaders stop at an unusable certificate before it.
fn check_ca(flag: &str, file: &str, report: &mut Report) {
    if !file.is_empty() {
        let options = TlsOptions { trusted_ca_file: file.to_owned(), ..TlsOptions::default() };
        report.step(&[flag], Connector::new(options));
        // A bundle may keep an expired CA next to its successor.
        check_dates(flag, file, Warning, report);
    }
}

/// Returns a configuration in which auto TLS writes nothing. The loaders then validate the other
/// settings before they fail to open [`GENERATED`].
fn without_generation(config: &Config) -> Config {
    let mut config = tls::effective_for_peers(&tls::effective_for_clients(config));
    if config.auto_tls && config.cert_file.is_empty() && config.key_file.is_empty() {
        config.auto_tls = false;
        (config.cert_file, config.key_file) = (GENERATED.to_owned(), GENERATED.to_owned());
    }
    if config.peer_auto_tls && config.peer_cert_file.is_empty() && config.peer_key_file.is_empty() {
        config.peer_auto_tls = false;
        (config.peer_cert_file, config.peer_key_file) =
            (GENERATED.to_owned(), GENERATED.to_owned());
    }
    config
}

fn client_acceptor(config: &Config) -> Result<Option<Arc<Acceptor>>, String> {
    let settings = tls::settings(config)?;
    check_metrics_tls(config, settings.as_ref())?;
    let Config { listen_client_urls, listen_client_http_urls, listen_metrics_urls, .. } = config;
    let urls = [&listen_client_urls[..], listen_client_http_urls, listen_metrics_urls].concat();
    tls::acceptor(settings.as_ref(), &urls, AlpnProtocols::default())
}

/// Connects to the certificate under each advertised name. Returns whether it is within its
/// validity period and has a trusted issuer.
fn check_served(served: &ServedCertificate<'_>, report: &mut Report) -> bool {
    let ServedCertificate { flag, file, key_file, ca_file, advertised, untrusted } = *served;
    if !check_dates(flag, file, Error, report) {
        return false;
    }
    let (cert_file, key_file) = (file.to_owned(), key_file.to_owned());
    // The loaders have reported an unusable pair, unless no URL uses it.
    let Ok(listener) = Acceptor::new(TlsOptions { cert_file, key_file, ..TlsOptions::default() })
    else {
        return false;
    };
    let verify = |trusted: &str, host: &str| {
        let options = TlsOptions { trusted_ca_file: trusted.to_owned(), ..TlsOptions::default() };
        handshake(&Connector::new(options).ok()?, &listener, host).client_error
    };
    let mut is_trusted = true;
    for url in advertised.iter().filter(|url| url.is_tls() && !url.is_unix()) {
        // A certificate that is its own CA can fail only for its names and usages.
        let unfit = verify(file, url.host());
        if let Some(reason) = &unfit {
            report.add(Error, &[flag], format!("{file} cannot serve {url}: {reason}"));
        }
        // Without a CA file, members use the system's CAs, and clients use their own.
        if ca_file.is_empty() && untrusted == Warning {
            continue;
        }
        if let Some(reason) = verify(ca_file, url.host()).filter(|it| Some(it) != unfit.as_ref()) {
            let ca = if ca_file.is_empty() { "the system's CAs" } else { ca_file };
            report.add(
                untrusted,
                &[flag],
                format!("{file} does not verify against {ca}: {reason}"),
            );
            is_trusted = false;
        }
    }
    is_trusted
}

/// Checks that a peer with this member's settings would accept this member's connections.
fn check_dialer(config: &Config, listener: &Acceptor, report: &mut Report) {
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
    if let Some(reason) = handshake(&dialer, listener, "localhost").server_error {
        // A member's allowlist need not include the member itself.
        let has_allowlist = !config.peer_cert_allowed_cn.is_empty()
            || !config.peer_cert_allowed_hostname.is_empty();
        let is_certain = !has_allowlist || reason.contains("failed to verify certificate");
        let message = format!("peers reject {file} as a client certificate: {reason}");
        report.add(if is_certain { Error } else { Warning }, &[flag], message);
    }
}

/// Checks the validity period of the first certificate in `file`, and returns whether it is
/// readable and valid. `outside` is the severity of a time outside that period.
fn check_dates(flag: &str, file: &str, outside: ProblemSeverity, report: &mut Report) -> bool {
    // The loaders have reported a file without a certificate.
    let Ok(period) = validity_of_file(file) else { return false };
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    let (start, end) = (period.not_before.as_secs(), period.not_after.as_secs());
    let span = |seconds: u64| match seconds {
        ..7200 => format!("{} min", seconds.div_ceil(60)),
        _ if seconds < 2 * DAY_S => format!("{} hours", seconds / 3600),
        _ => format!("{} days", seconds / DAY_S),
    };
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

/// The reason for which each side failed a handshake.
struct HandshakeErrors {
    client_error: Option<String>,
    server_error: Option<String>,
}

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
