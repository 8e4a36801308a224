//! Validates the flags as etcd does and converts them to settings.

use std::path::Path;
use std::time::Duration;

use quoin_cli::exit::Exit;
use quoin_cli::flags::FlagValues;
use quoin_client::Tls;
use quoin_gocompat::{quote, split_host_port};
use quoin_log as log;
use quoin_tls::{
    CipherSuites, EnabledTlsVersions, TlsOptions as Listener, common_name_of_file, self_signed,
};

/// Directory for self-signed certificates, relative to the data directory, as in etcd.
const SELF_SIGNED: &str = "fixtures/proxy";
/// Hard cap on concurrent streams per connection, regardless of `--max-concurrent-streams`.
const STREAMS_MAX: u32 = 1 << 17;

fn flag_error(message: String) -> Exit {
    Exit::line(format!("{message}\n"))
}

/// Rejects invalid or conflicting flags.
pub(crate) fn check(flags: &FlagValues) -> Result<(), Exit> {
    let (prefix, ttl) = (flags.text("resolver-prefix"), flags.int("resolver-ttl"));
    if !prefix.is_empty() && ttl < 1 {
        return Err(flag_error(format!("invalid resolver-ttl {ttl}")));
    }
    if prefix.is_empty() && ttl > 0 {
        return Err(flag_error(format!("invalid resolver-prefix {}", quote(&prefix))));
    }
    let address = flags.text("advertise-client-url");
    if !prefix.is_empty() && address.is_empty() {
        return Err(flag_error(format!("invalid advertise-client-url {}", quote(&address))));
    }
    if flags.bool("auto-tls") && flags.int("self-signed-cert-validity") <= 0 {
        let text = "selfSignedCertValidity is invalid,it should be greater than 0";
        return Err(flag_error(text.to_owned()));
    }
    versions(flags).map(drop)
}

/// Returns the TLS versions allowed for clients.
fn versions(flags: &FlagValues) -> Result<EnabledTlsVersions, Exit> {
    let version = |name: &str| -> Result<Option<u8>, Exit> {
        match flags.text(name).as_str() {
            "" => Ok(None),
            "TLS1.2" => Ok(Some(2)),
            "TLS1.3" => Ok(Some(3)),
            other => Err(flag_error(format!(
                "{name} is invalid: unexpected TLS version {} (must be one of: TLS1.2, TLS1.3)",
                quote(other)
            ))),
        }
    };
    let min = version("tls-min-version")?;
    let max = version("tls-max-version")?;

    if let (Some(min), Some(max)) = (min, max)
        && min > max
    {
        return Err(flag_error(format!(
            "min version (TLS1.{min}) is greater than max version (TLS1.{max})"
        )));
    }
    if min == Some(3) && !flags.list("listen-cipher-suites").is_empty() {
        let text = "cipher suites cannot be configured when only TLS1.3 is enabled";
        return Err(flag_error(text.to_owned()));
    }

    Ok(match (min, max) {
        (Some(3), _) => EnabledTlsVersions::Tls13,
        (_, Some(2)) => EnabledTlsVersions::Tls12,
        _ => EnabledTlsVersions::All,
    })
}

/// The TLS settings of the client listener, and whether its certificate is self-signed.
pub(crate) struct ListenerTls {
    pub(crate) listener: Listener,
    pub(crate) is_self_signed: bool,
}

/// Returns the TLS settings of the client listener, or `None` for plaintext.
pub(crate) fn listener_tls(flags: &FlagValues) -> Result<Option<ListenerTls>, Exit> {
    let mut listener = Listener {
        cert_file: flags.text("cert-file"),
        key_file: flags.text("key-file"),
        trusted_ca_file: flags.text("trusted-ca-file"),
        versions: versions(flags)?,
        cipher_suites: CipherSuites::parse(&flags.list("listen-cipher-suites"))
            .map_err(flag_error)?,
        ..Listener::default()
    };

    let has_files = [&listener.cert_file, &listener.key_file, &listener.trusted_ca_file]
        .into_iter()
        .any(|file| !file.is_empty());
    let is_self_signed = !has_files && flags.bool("auto-tls");
    if is_self_signed {
        let address = flags.text("listen-addr");
        let host = split_host_port(&address).map_or(address.as_str(), |(host, _)| host);
        let dir = Path::new(&flags.text("data-dir")).join(SELF_SIGNED);
        let years = usize::try_from(flags.int("self-signed-cert-validity")).unwrap_or(1);
        let pair = self_signed(&dir, &[host], years).map_err(flag_error)?;
        listener.cert_file = pair.cert_file;
        listener.key_file = pair.key_file;
    } else if !has_files {
        return Ok(None);
    }

    // Without a trusted CA, clients present no certificates, so a CRL has no effect.
    if !listener.trusted_ca_file.is_empty() {
        listener.crl_file = flags.text("client-crl-file");
    }

    log::info!("gRPC proxy server TLS", "tls-info" => format!(
        "cert = {}, key = {}, client-cert=, client-key=, trusted-ca = {}, client-cert-auth = \
         false, crl-file = {}",
        listener.cert_file, listener.key_file, listener.trusted_ca_file, listener.crl_file));
    Ok(Some(ListenerTls { listener, is_self_signed }))
}

/// Returns the TLS settings for connecting to the cluster, or `None` if no such flag is set.
pub(crate) fn cluster_tls(flags: &FlagValues) -> Result<Option<Tls>, Exit> {
    let tls = Tls {
        cert_file: flags.text("cert"),
        key_file: flags.text("key"),
        trusted_ca_file: flags.text("cacert"),
        server_name: String::new(),
        trusts_all: flags.bool("insecure-skip-tls-verify"),
    };
    if tls == Tls::default() {
        return Ok(None);
    }

    // Reject a common name: the cluster would authenticate every client as that user.
    if !tls.cert_file.is_empty() {
        let name = common_name_of_file(&tls.cert_file).map_err(flag_error)?;
        if !name.is_empty() {
            let file = &tls.cert_file;
            return Err(flag_error(format!("cert has non empty Common Name ({name}): {file}")));
        }
    }

    if tls.trusts_all {
        log::warn!(
            "--insecure-skip-tls-verify was given: certificates of etcd servers are not \
                    checked"
        );
    }
    log::info!("gRPC proxy client TLS", "tls-info" => format!(
        "cert = {}, key = {}, client-cert=, client-key=, trusted-ca = {}, client-cert-auth = \
         false, crl-file = ", tls.cert_file, tls.key_file, tls.trusted_ca_file));
    Ok(Some(tls))
}

/// Returns a duration flag. A negative value is accepted and treated as zero, as in Go.
pub(crate) fn duration(flags: &FlagValues, name: &str) -> Duration {
    Duration::from_nanos(u64::try_from(flags.int(name)).unwrap_or(0))
}

/// Returns a size limit flag, or `None` if it is not positive.
pub(crate) fn bytes(flags: &FlagValues, name: &str) -> Option<usize> {
    usize::try_from(flags.int(name)).ok().filter(|bytes| *bytes > 0)
}

/// Returns the maximum number of concurrent streams per connection.
pub(crate) fn streams_max(flags: &FlagValues) -> u32 {
    u32::try_from(flags.int("max-concurrent-streams")).unwrap_or(u32::MAX).min(STREAMS_MAX)
}
