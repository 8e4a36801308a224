//! Lookups in the other API on behalf of a command, with that command's connection settings.

use std::io::IsTerminal;
use std::time::Duration;

use quoin_api::etcdserverpb::RangeRequest;
use quoin_cli::flags::Argument;
use quoin_cli::output;
use quoin_client::v2::{Client, Error, Node, Options, Reading, is_forwarded};
use quoin_client::{Credentials, Tls};
use quoin_diagnose::shell_quote;
use quoin_gocompat::quote;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use crate::command::key::KeySelection;
use crate::target;

/// The maximum time that a v2 lookup may add to a v3 command that already has its result.
const LOOKUP_TIME_MAX: Duration = Duration::from_secs(2);
/// How long a lookup waits for one endpoint before it also asks the next.
const NEXT_ENDPOINT_DELAY: Duration = Duration::from_millis(200);

/// A command's endpoint URLs, TLS settings and credentials.
#[derive(Clone)]
pub(crate) struct Servers {
    pub(crate) urls: Vec<String>,
    pub(crate) tls: Tls,
    credentials: Option<(String, String)>,
    pub(crate) token: Option<String>,
}

impl std::fmt::Debug for Servers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Servers").field("urls", &self.urls).finish_non_exhaustive()
    }
}

impl Servers {
    /// Converts v3 endpoints to URLs. Endpoints without a scheme use TLS if `tls` is set.
    ///
    /// Endpoints that would go through `HTTP_PROXY` are dropped, because a v3 command must not
    /// reveal keys or passwords to the proxy.
    pub(crate) fn new(
        endpoints: &[String],
        tls: Option<Tls>,
        credentials: Option<(String, String)>,
    ) -> Self {
        let urls = endpoints.iter().map(|endpoint| with_scheme(endpoint, tls.is_some()));
        let urls = urls.filter(|url| !is_forwarded(url)).collect();
        Self { urls, tls: tls.unwrap_or_default(), credentials, token: None }
    }

    /// Returns the value of a v2 key.
    pub(crate) async fn value(&self, key: &[u8]) -> Option<String> {
        self.find(key).await.filter(|node| !node.dir).map(|node| node.value)
    }

    /// Returns whether `directory` is a non-empty directory in the v2 store.
    pub(crate) async fn has_entries(&self, directory: &[u8]) -> bool {
        let found = self.find(directory).await;
        found.and_then(|node| node.nodes).is_some_and(|nodes| !nodes.is_empty())
    }

    /// If stderr is a terminal and `key` exists in the v2 store, prints a hint on how to read it.
    pub(crate) async fn hint(&self, key: &[u8]) {
        if std::io::stderr().is_terminal()
            && self.find(key).await.is_some_and(|node| !node.key.is_empty())
        {
            let command = target::command(&format!("get {}", shell_quote(key)));
            output::eprint(&format!(
                "hint: {} is a key of the v2 API; read it with ETCDCTL_API=2 {command}\n",
                quote(key)
            ));
        }
    }

    /// Returns the global flags that make a v2 command use these servers.
    pub(crate) fn flags(&self) -> Vec<Argument> {
        let (user, password) = self.credentials.clone().unwrap_or_default();
        let Tls { cert_file, key_file, trusted_ca_file, trusts_all, .. } = &self.tls;
        let flags = [
            format!("--endpoints={}", self.urls.join(",")),
            format!("--cert={cert_file}"),
            format!("--key={key_file}"),
            format!("--cacert={trusted_ca_file}"),
            format!("--insecure-skip-tls-verify={trusts_all}"),
            format!("--user={user}"),
            format!("--password={password}"),
        ];
        flags.map(String::into_bytes).into()
    }

    /// Returns whether one of `keys` is known to exist in the v3 key space.
    pub(crate) async fn has_v3_key(&self, keys: KeySelection) -> bool {
        let credentials = self.credentials.clone();
        let options = quoin_client::Options {
            endpoints: self.urls.clone(),
            tls: (self.tls != Tls::default()).then(|| self.tls.clone()),
            credentials: credentials
                .map(|(user, password)| Credentials::Password { user, password }),
            command_timeout: Some(LOOKUP_TIME_MAX / 2),
            ..Default::default()
        };
        let Ok(client) = quoin_client::Client::connect(options) else { return false };

        let KeySelection { key, range_end } = keys;
        let count = RangeRequest {
            key,
            range_end,
            count_only: true,
            serializable: true,
            ..Default::default()
        };
        client.range(count).await.is_ok_and(|response| response.count > 0)
    }

    /// Reads a node from the first member that responds. Any error counts as "not found".
    pub(crate) async fn find(&self, key: &[u8]) -> Option<Node> {
        let deadline = Some(Instant::now() + LOOKUP_TIME_MAX);
        let mut urls = self.urls.iter();
        let mut lookups = JoinSet::new();
        // Each pass starts a lookup or waits for one, and every lookup completes by the deadline.
        loop {
            if let Some(url) = urls.next() {
                let mut client = self.client_of(url).ok()?;
                let key = key.to_vec();
                lookups.spawn(async move { client.get(&key, Reading::default(), deadline).await });
            }
            let Ok(joined) = timeout(NEXT_ENDPOINT_DELAY, lookups.join_next()).await else {
                continue;
            };
            match joined?.ok()? {
                Ok(event) => return event.node,
                Err(Error::Cluster(_)) => {}
                Err(_) => return None,
            }
        }
    }

    fn client_of(&self, url: &str) -> Result<Client, Error> {
        let mut client = Client::new(Options {
            endpoints: vec![url.to_owned()],
            credentials: self.credentials.clone(),
            tls: self.tls.clone(),
            dial_timeout: LOOKUP_TIME_MAX,
            header_timeout: None,
            in_order: true,
            trace: None,
        })?;
        if let Some(token) = &self.token {
            client.set_token(token);
        }
        Ok(client)
    }
}

/// Adds an `http://` or `https://` scheme to an endpoint that has none.
pub(crate) fn with_scheme(endpoint: &str, has_tls: bool) -> String {
    match (endpoint.contains("://"), has_tls) {
        (true, _) => endpoint.to_owned(),
        (false, true) => format!("https://{endpoint}"),
        (false, false) => format!("http://{endpoint}"),
    }
}
