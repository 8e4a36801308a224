//! Runs two released Vault servers in HA mode on three members. Kills the active server together
//! with quoin's leader, and checks that the standby takes over with every secret.
//!
//! The test has its own network namespace, so Vault cannot contact another host.

use std::path::Path;

use quoin_tests::cluster::Cluster;
use quoin_tests::ctl::Etcdctl;
use quoin_tests::install::from_conda_forge;
use quoin_tests::links::isolated;
use quoin_tests::load::runtime;
use quoin_tests::ports::free_port;
use quoin_tests::programs::subject_etcd;
use quoin_tests::server::{Launch, Server};
use quoin_tests::wait;
use serde_json::{Value, json};

const SECRETS: usize = 20;

/// One Vault server.
struct Vault {
    process: Server,
    url: String,
    /// Empty until Vault is initialized.
    token: String,
}

impl Vault {
    fn spawn(program: &Path, cluster: &Cluster, name: &str) -> Self {
        let [api, peer] = [(); 2].map(|()| format!("127.0.0.1:{}", free_port()));
        let url = format!("http://{api}");
        let config = json!({
            "storage": {"etcd": {
                "address": cluster.endpoints().join(","),
                "ha_enabled": "true",
                // The TTL of the active server's lease, which bounds the failover.
                "lock_timeout": "5s",
            }},
            "listener": {"tcp": {"address": api, "cluster_address": peer, "tls_disable": true}},
            "api_addr": url,
            "cluster_addr": format!("https://{peer}"),
            "disable_mlock": true,
            // Every read goes to quoin.
            "disable_cache": true,
        });
        let file = format!("{name}.json");
        std::fs::write(cluster.dir().join(&file), config.to_string()).expect("our directory");
        let launch = Launch::new(program, cluster.dir(), name)
            .args(&["server", "-config", &file])
            .env("HOME", &cluster.dir().display().to_string())
            // Keeps a library in Vault from starting a D-Bus daemon.
            .env("DBUS_SESSION_BUS_ADDRESS", "disabled:");
        Self { process: Server::spawn(&launch), url, token: String::new() }
    }

    /// Sends a POST if there is a body, and otherwise a GET. Follows no redirect.
    fn request(&self, path: &str, body: Option<&Value>) -> Result<Value, String> {
        let (url, body) = (format!("{}/v1/{path}", self.url), body.map(Value::to_string));
        let token = format!("X-Vault-Token: {}", self.token);
        let mut args = vec!["--silent", "--fail-with-body", "--max-time", "30", "-H", &token, &url];
        args.extend(body.iter().flat_map(|body| ["--data", body.as_str()]));
        let outcome = Etcdctl::bare(Path::new("curl")).run(&args);
        match (outcome.code, outcome.stdout.as_str()) {
            (0, "") => Ok(Value::Null),
            (0, response) => serde_json::from_str(response).map_err(|error| error.to_string()),
            _ => Err(format!("{outcome:?}")),
        }
    }

    fn get(&self, path: &str) -> Value {
        self.request(path, None).unwrap_or_else(|error| panic!("{path}: {error}"))
    }

    fn post(&self, path: &str, body: &Value) -> Value {
        self.request(path, Some(body)).unwrap_or_else(|error| panic!("{path}: {error}"))
    }

    /// Unseals the server with the key from `sys/init`, and keeps the root token.
    fn unseal(&mut self, keys: &Value) {
        let status = self.post("sys/unseal", &json!({"key": keys["keys"][0]}));
        assert_eq!(status["sealed"], false, "{status}");
        keys["root_token"].as_str().expect("a token").clone_into(&mut self.token);
    }

    /// A sealed or standby server responds to this request with an error status.
    fn is_active(&self) -> bool {
        self.request("sys/health", None).is_ok()
    }
}

#[test]
fn vault_standby_takes_over_with_every_secret() {
    // Install first, because the namespace has no route out.
    let program = from_conda_forge("vault").join("vault");
    isolated(|| {
        let mut cluster = Cluster::start(&subject_etcd(), 3, "vault");
        let [mut first, mut second] =
            ["first", "second"].map(|name| Vault::spawn(&program, &cluster, name));
        for vault in [&first, &second] {
            wait::until("Vault listens", || vault.request("sys/seal-status", None).is_ok());
        }
        let keys = first.post("sys/init", &json!({"secret_shares": 1, "secret_threshold": 1}));
        first.unseal(&keys);
        wait::until("the first server is active", || first.is_active());
        second.unseal(&keys);
        wait::until("the second server follows the first", || {
            second.get("sys/leader")["leader_address"] == first.url
        });

        let secret = |number: usize| json!({"password": format!("value-{number}")});
        first.post("sys/mounts/secret", &json!({"type": "kv"}));
        for number in 0..SECRETS {
            first.post(&format!("secret/{number}"), &secret(number));
        }
        assert!(!second.is_active(), "both servers hold the lock");

        let leader = runtime().block_on(cluster.leader());
        first.process.kill();
        cluster.kill(leader);
        wait::until("the second server is active", || second.is_active());
        second.post(&format!("secret/{SECRETS}"), &secret(SECRETS));
        for number in 0..=SECRETS {
            assert_eq!(second.get(&format!("secret/{number}"))["data"], secret(number));
        }
        let listed = second.get("secret?list=true");
        assert_eq!(listed["data"]["keys"].as_array().map(Vec::len), Some(SECRETS + 1), "{listed}");
    });
}
