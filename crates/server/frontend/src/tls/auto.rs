//! Drops the certificate checks that cannot work with auto TLS.
//!
//! etcd ignores every check next to `--auto-tls` and `--peer-auto-tls`, so its configurations may
//! contain them, and must start unchanged. A check that can work stays in effect.

use std::mem::take;

use quoin_config::Config;
use quoin_log as log;

/// Returns `config` without the checks of clients that `--auto-tls` has no CA for, and warns about
/// them.
pub fn effective_for_clients(config: &Config) -> Config {
    let mut config = config.clone();
    let is_self_signed =
        config.auto_tls && config.cert_file.is_empty() && config.key_file.is_empty();
    if !is_self_signed || !config.trusted_ca_file.is_empty() {
        return config;
    }

    let ignored = flags_set(&[
        ("--client-cert-auth", take(&mut config.client_cert_auth)),
        ("--client-crl-file", !take(&mut config.client_crl_file).is_empty()),
        ("allowed-cn", !take(&mut config.client_cert_allowed_cn).is_empty()),
        (
            "--client-cert-allowed-hostname",
            !take(&mut config.client_cert_allowed_hostname).is_empty(),
        ),
    ]);
    if !ignored.is_empty() {
        log::warn!("client certificates are not checked, because --auto-tls is set without \
                    --trusted-ca-file", "ignored" => ignored);
    }
    config
}

/// Returns `config` without the checks of peers if `--peer-auto-tls` applies, and warns about them.
/// The other members' certificates are self-signed too, so a CA would reject all of them.
pub fn effective_for_peers(config: &Config) -> Config {
    let mut config = config.clone();
    let is_self_signed =
        config.peer_auto_tls && config.peer_cert_file.is_empty() && config.peer_key_file.is_empty();
    if !is_self_signed {
        return config;
    }

    let ignored = flags_set(&[
        ("--peer-client-cert-auth", take(&mut config.peer_client_cert_auth)),
        ("--peer-trusted-ca-file", !take(&mut config.peer_trusted_ca_file).is_empty()),
        ("--peer-crl-file", !take(&mut config.peer_crl_file).is_empty()),
        ("--peer-cert-allowed-cn", !take(&mut config.peer_cert_allowed_cn).is_empty()),
        ("--peer-cert-allowed-hostname", !take(&mut config.peer_cert_allowed_hostname).is_empty()),
    ]);
    if !ignored.is_empty() {
        log::warn!("peer certificates are not checked, because --peer-auto-tls is set",
            "ignored" => ignored);
    }
    config
}

fn flags_set(flags: &[(&str, bool)]) -> Vec<String> {
    flags.iter().filter(|(_, is_set)| *is_set).map(|(flag, _)| (*flag).to_owned()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn auto_tls() -> Config {
        Config { auto_tls: true, peer_auto_tls: true, ..Config::default() }
    }

    /// Returns auto TLS with every check except a CA for clients.
    fn with_checks() -> Config {
        let names = || vec!["name".to_owned()];
        Config {
            client_cert_auth: true,
            client_crl_file: "crl".to_owned(),
            client_cert_allowed_cn: names(),
            client_cert_allowed_hostname: names(),
            peer_client_cert_auth: true,
            peer_trusted_ca_file: "ca".to_owned(),
            peer_crl_file: "crl".to_owned(),
            peer_cert_allowed_cn: names(),
            peer_cert_allowed_hostname: names(),
            ..auto_tls()
        }
    }

    #[test]
    fn checks_that_cannot_work_are_dropped() {
        assert_eq!(effective_for_peers(&effective_for_clients(&with_checks())), auto_tls());
    }

    #[test]
    fn checks_remain_with_a_client_ca_or_given_certificates() {
        for config in [
            Config { trusted_ca_file: "ca".to_owned(), ..with_checks() },
            Config { cert_file: "cert".to_owned(), ..with_checks() },
            Config { auto_tls: false, ..with_checks() },
        ] {
            assert_eq!(effective_for_clients(&config), config);
        }

        for config in [
            Config { peer_cert_file: "cert".to_owned(), ..with_checks() },
            Config { peer_auto_tls: false, ..with_checks() },
        ] {
            assert_eq!(effective_for_peers(&config), config);
        }
    }

    #[test]
    fn verify_sender_is_never_ignored() {
        let config = Config { peer_verify_sender: true, ..with_checks() };
        let error = crate::tls::peers(&config).err().unwrap();
        assert!(error.starts_with("--peer-verify-sender needs"), "{error}");
    }
}
