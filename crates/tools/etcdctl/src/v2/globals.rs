//! The global flags and environment variables of v2 mode, and the client that they configure.
//!
//! Invariants:
//! - A flag overrides its environment variable. An empty flag counts as unset.
//! - Unless `--no-sync` is set, the client replaces the endpoints with the members' client URLs
//!   before running the command.

use std::time::Duration;

use quoin_cli::exit::Exit;
use quoin_cli::flags::FlagValues;
use quoin_cli::output;
use quoin_client::v2::{Client, Error, Options, Url};
use quoin_client::{Tls, discover};
use tokio::time::Instant;

use super::command_line::V2Invocation;
use super::fail::{self, V2ExitCode, no_password};
use super::print::V2Format;
use crate::target;
use crate::v2::servers::{Servers, with_scheme};
use crate::v2::{cause, password};

/// The endpoints used if the user specifies none.
const DEFAULT_ENDPOINTS: &str = "http://127.0.0.1:2379,http://127.0.0.1:4001";
/// The dial timeout used if both `--dial-timeout` and the total timeout are zero.
const DIAL_TIMEOUT: Duration = Duration::from_secs(30);
/// The parsed global flags.
#[derive(Debug)]
pub(super) struct V2Globals<'a> {
    flags: &'a FlagValues,
    pub(super) format: V2Format,
    pub(super) debug: bool,
}

impl<'a> V2Globals<'a> {
    pub(super) fn of(invocation: &'a V2Invocation) -> Self {
        let flags = &invocation.globals;
        let format = V2Format::parse(&flags.text("output"));
        Self { flags, format, debug: flags.bool("debug") }
    }

    /// Returns the deadline for a request that starts now.
    pub(super) fn deadline(&self) -> Option<Instant> {
        Some(Instant::now() + self.total_timeout())
    }

    fn total_timeout(&self) -> Duration {
        self.time(if self.flags.is_set("total-timeout") {
            "total-timeout"
        } else {
            "command-timeout"
        })
    }

    /// Returns the dial timeout, capped by the total timeout.
    pub(super) fn dial_timeout(&self) -> Duration {
        let limits = [self.total_timeout(), self.time("dial-timeout")];
        limits.into_iter().filter(|limit| !limit.is_zero()).min().unwrap_or(DIAL_TIMEOUT)
    }

    fn time(&self, name: &str) -> Duration {
        Duration::from_nanos(u64::try_from(self.flags.int(name)).unwrap_or(0))
    }

    /// Returns the value of `flag`, or of the environment variable `variable` if the flag is empty.
    fn text_or(&self, flag: &str, variable: &str) -> String {
        match self.flags.text(flag) {
            text if text.is_empty() => std::env::var(variable).unwrap_or_default(),
            text => text,
        }
    }

    /// Returns the value of a v2 flag or its environment variable, falling back to the equivalent
    /// v3 flag.
    fn text_or_v3(&self, flag: &str, variable: &str, v3_flag: &str) -> String {
        match self.text_or(flag, variable) {
            text if text.is_empty() => self.flags.text(v3_flag),
            text => text,
        }
    }

    /// Returns whether the v3 flags imply TLS for endpoints without a scheme.
    fn wants_tls(&self) -> bool {
        ["cacert", "cert", "key"].iter().any(|flag| !self.flags.text(flag).is_empty())
            || self.flags.bool("insecure-skip-tls-verify")
            || !self.flags.bool("insecure-transport")
    }

    /// Returns the endpoint URLs, and whether the user specified them.
    fn endpoints(&self) -> Result<(Vec<String>, bool), Exit> {
        let names = [
            ("endpoints", "ETCDCTL_ENDPOINTS"),
            ("endpoint", "ETCDCTL_ENDPOINT"),
            ("peers", "ETCDCTL_PEERS"),
        ];
        let given = names.iter().map(|(flag, variable)| self.text_or(flag, variable));
        let given = given.into_iter().find(|text| !text.is_empty());
        let default = if self.wants_tls() { "127.0.0.1:2379" } else { DEFAULT_ENDPOINTS };
        let Tls { cert_file, key_file, trusted_ca_file, .. } = self.tls();
        let has_files = [cert_file, key_file, trusted_ca_file].iter().any(|it| !it.is_empty());
        let list = given.as_deref().unwrap_or(default).split(',').map(|text| {
            Ok(Url::parse(&with_scheme(text.trim(), has_files || self.wants_tls()))?.to_string())
        });
        let list: Result<Vec<String>, Error> = list.collect();
        Ok((list.map_err(fail::plain)?, given.is_some()))
    }

    /// Returns the endpoints from SRV discovery, or an empty list if `--discovery-srv` is unset.
    async fn discovered(&self) -> Result<Vec<String>, Exit> {
        let domain = self.text_or("discovery-srv", "ETCDCTL_DISCOVERY_SRV");
        if domain.is_empty() {
            return Ok(Vec::new());
        }
        let mut found =
            discover(&domain, &self.flags.text("discovery-srv-name")).await.map_err(fail::plain)?;
        // Require TLS: anyone who can spoof DNS could redirect the client to another server.
        if !self.flags.bool("insecure-discovery") {
            found.retain(|endpoint| endpoint.starts_with("https://"));
        }
        Ok(found)
    }

    /// Returns the TLS settings for `https` endpoints.
    pub(super) fn tls(&self) -> Tls {
        // With SRV discovery, verify certificates against the domain, because the host names come
        // from unauthenticated DNS.
        let server_name = match self.flags.bool("insecure-discovery") {
            true => String::new(),
            false => self.text_or("discovery-srv", "ETCDCTL_DISCOVERY_SRV"),
        };
        Tls {
            server_name,
            cert_file: self.text_or_v3("cert-file", "ETCDCTL_CERT_FILE", "cert"),
            key_file: self.text_or_v3("key-file", "ETCDCTL_KEY_FILE", "key"),
            trusted_ca_file: self.text_or_v3("ca-file", "ETCDCTL_CA_FILE", "cacert"),
            trusts_all: self.flags.bool("insecure-skip-tls-verify"),
        }
    }

    /// Creates a client for the configured endpoints, without syncing or debug output.
    async fn new_client(&self) -> Result<Client, Exit> {
        let (endpoints, is_given) = match self.discovered().await? {
            found if found.is_empty() => self.endpoints()?,
            found => (found, true),
        };

        let user = self.text_or_v3("username", "ETCDCTL_USERNAME", "user");
        let password = self.flags.text("password");
        let credentials = match user.as_str() {
            "" => None,
            user if !password.is_empty() => Some((user.to_owned(), password)),
            user => Some(
                password::credentials(target::current(), "Password: ", user, no_password).await?,
            ),
        };

        cause::remember(Servers::new(&endpoints, Some(self.tls()), credentials.clone()));
        let header_timeout = Some(self.time("timeout")).filter(|timeout| !timeout.is_zero());
        Client::new(Options {
            endpoints,
            credentials: credentials.filter(|(user, _)| !user.is_empty()),
            tls: self.tls(),
            dial_timeout: self.dial_timeout(),
            header_timeout,
            in_order: !is_given,
            trace: self.debug.then_some(|line| output::eprint(&format!("{line}\n"))),
        })
        .map_err(fail::plain)
    }

    /// Creates a client without syncing its endpoints with the member list.
    pub(super) async fn client_without_sync(&self) -> Result<Client, Exit> {
        let client = self.new_client().await?;
        self.show_endpoints(&client);
        Ok(client)
    }

    /// Creates a client and, unless `--no-sync` is set, syncs its endpoints with the member list.
    pub(super) async fn client(&self) -> Result<Client, Exit> {
        let mut client = self.new_client().await?;
        if !self.flags.bool("no-sync") {
            self.sync(&mut client).await?;
        }
        self.show_endpoints(&client);
        Ok(client)
    }

    /// Syncs the client's endpoints with the member list. Fails on connection errors and on an
    /// empty list; ignores other errors, because the command itself may still succeed.
    async fn sync(&self, client: &mut Client) -> Result<(), Exit> {
        let list = |client: &Client| client.endpoints().join(",");
        if self.debug {
            let list = list(client);
            output::eprint(&format!("start to sync cluster using endpoints({list})\n"));
        }

        match client.sync(self.deadline()).await {
            Ok(()) => {}
            Err(error @ Error::NoEndpoints) => {
                let list = list(client);
                output::eprint(&format!(
                    "etcd cluster has no published client endpoints.\nTry '--no-sync' if you want \
                     to access non-published client endpoints({list}).\n"
                ));
                return Err(fail::prefixed(V2ExitCode::Server, &error));
            }
            Err(error) if error.is_connection() => {
                return Err(fail::prefixed(V2ExitCode::BadConnection, &error));
            }
            Err(_) => {}
        }

        if self.debug {
            output::eprint(&format!("got endpoints({}) after sync\n", list(client)));
        }
        Ok(())
    }

    /// Prints the endpoints if `--debug` is set. As in etcd, user and role commands print them
    /// twice.
    pub(super) fn show_endpoints(&self, client: &Client) {
        if self.debug {
            let list = client.endpoints().join(", ");
            output::eprint(&format!("Cluster-Endpoints: {list}\n"));
        }
    }
}
