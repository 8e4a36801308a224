//! The flags of every command of v2 mode, their variables, and the client they make.
//!
//! Invariants:
//! - A flag that is given wins over its variable; an empty one counts as not given.
//! - A command talks to the members that the endpoints name, unless `--no-sync` is given.

use std::time::Duration;

use quoin_cli::exit::Exit;
use quoin_cli::flags::Values;
use quoin_cli::output;
use quoin_client::v2::{Client, Error, Options, Url};
use quoin_client::{Tls, discover};
use tokio::time::Instant;

use super::command_line::Invocation;
use super::fail::{self, Code, no_password};
use super::print::Format;
use crate::v2::servers::{Servers, with_scheme};
use crate::v2::{cause, password};

/// Where a server is looked for if no endpoint is given.
const DEFAULT_ENDPOINTS: &str = "http://127.0.0.1:2379,http://127.0.0.1:4001";
/// Longest time for connecting, if the whole command may take longer.
const DIAL_TIMEOUT: Duration = Duration::from_secs(30);
/// What the flags of every command say.
#[derive(Debug)]
pub(super) struct Globals<'a> {
    flags: &'a Values,
    pub(super) format: Format,
    pub(super) debug: bool,
}

impl<'a> Globals<'a> {
    pub(super) fn of(invocation: &'a Invocation) -> Self {
        let flags = &invocation.globals;
        let format = Format::parse(&flags.text("output"));
        Self { flags, format, debug: flags.bool("debug") }
    }

    /// When a call that begins now has to end.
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

    /// Longest time for connecting.
    pub(super) fn dial_timeout(&self) -> Duration {
        let limits = [self.total_timeout(), self.time("dial-timeout")];
        limits.into_iter().filter(|limit| !limit.is_zero()).min().unwrap_or(DIAL_TIMEOUT)
    }

    fn time(&self, name: &str) -> Duration {
        Duration::from_nanos(u64::try_from(self.flags.int(name)).unwrap_or(0))
    }

    /// The value of a flag, or of its variable.
    fn text_or(&self, flag: &str, variable: &str) -> String {
        match self.flags.text(flag) {
            text if text.is_empty() => std::env::var(variable).unwrap_or_default(),
            text => text,
        }
    }

    /// The value of a v2 flag or its variable, or else that of the v3 flag with the same meaning.
    fn text_or_v3(&self, flag: &str, variable: &str, v3_flag: &str) -> String {
        match self.text_or(flag, variable) {
            text if text.is_empty() => self.flags.text(v3_flag),
            text => text,
        }
    }

    /// Whether v3 settings ask for TLS with endpoints that have no scheme.
    fn wants_tls(&self) -> bool {
        ["cacert", "cert", "key"].iter().any(|flag| !self.flags.text(flag).is_empty())
            || self.flags.bool("insecure-skip-tls-verify")
            || !self.flags.bool("insecure-transport")
    }

    /// The endpoints as written, and whether the user named them.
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

    /// The endpoints that a domain names; none if the user names no domain.
    async fn discovered(&self) -> Result<Vec<String>, Exit> {
        let domain = self.text_or("discovery-srv", "ETCDCTL_DISCOVERY_SRV");
        if domain.is_empty() {
            return Ok(Vec::new());
        }
        let mut found =
            discover(&domain, &self.flags.text("discovery-srv-name")).await.map_err(fail::plain)?;
        // Whoever answers for the domain could send the client to any server.
        if !self.flags.bool("insecure-discovery") {
            found.retain(|endpoint| endpoint.starts_with("https://"));
        }
        Ok(found)
    }

    /// How to speak TLS with servers whose URLs ask for it.
    pub(super) fn tls(&self) -> Tls {
        // Who trusts the records of a domain for its servers wants certificates for that domain.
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

    /// A client that talks to the endpoints as they were given.
    async fn unshown_client(&self) -> Result<Client, Exit> {
        let (endpoints, is_given) = match self.discovered().await? {
            found if found.is_empty() => self.endpoints()?,
            found => (found, true),
        };
        cause::remember(Servers::new(&endpoints, Some(self.tls()), None));
        let user = self.text_or_v3("username", "ETCDCTL_USERNAME", "user");
        let password = self.flags.text("password");
        let credentials = match user.as_str() {
            "" => None,
            user if !password.is_empty() => Some((user.to_owned(), password)),
            user => Some(password::credentials("Password: ", user, no_password).await?),
        };
        let header_timeout = Some(self.time("timeout")).filter(|timeout| !timeout.is_zero());
        Client::new(Options {
            endpoints,
            credentials: credentials.filter(|(user, _)| !user.is_empty()),
            tls: self.tls(),
            dial_timeout: self.dial_timeout(),
            header_timeout,
            in_order: !is_given,
            trace: self.debug.then_some(|line| output::complain(&format!("{line}\n"))),
        })
        .map_err(fail::plain)
    }

    /// A client that does not ask for the members first.
    pub(super) async fn client_without_sync(&self) -> Result<Client, Exit> {
        let client = self.unshown_client().await?;
        self.show_endpoints(&client);
        Ok(client)
    }

    /// The client of nearly every command.
    pub(super) async fn client(&self) -> Result<Client, Exit> {
        let mut client = self.unshown_client().await?;
        if !self.flags.bool("no-sync") {
            self.sync(&mut client).await?;
        }
        self.show_endpoints(&client);
        Ok(client)
    }

    /// Lets the client learn the members. A failure that the command itself may not meet is left
    /// to the command.
    async fn sync(&self, client: &mut Client) -> Result<(), Exit> {
        let list = |client: &Client| client.endpoints().join(",");
        if self.debug {
            let list = list(client);
            output::complain(&format!("start to sync cluster using endpoints({list})\n"));
        }
        match client.sync(self.deadline()).await {
            Ok(()) => {}
            Err(error @ Error::NoEndpoints) => {
                let list = list(client);
                output::complain(&format!(
                    "etcd cluster has no published client endpoints.\nTry '--no-sync' if you want \
                     to access non-published client endpoints({list}).\n"
                ));
                return Err(fail::framed(Code::Server, &error));
            }
            Err(error) if error.is_connection() => {
                return Err(fail::framed(Code::BadConnection, &error));
            }
            Err(_) => {}
        }
        if self.debug {
            output::complain(&format!("got endpoints({}) after sync\n", list(client)));
        }
        Ok(())
    }

    /// Says with `--debug` which servers are asked; commands on users and roles say it twice.
    pub(super) fn show_endpoints(&self, client: &Client) {
        if self.debug {
            let list = client.endpoints().join(", ");
            output::complain(&format!("Cluster-Endpoints: {list}\n"));
        }
    }
}
