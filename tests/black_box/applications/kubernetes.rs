//! Runs a released Kubernetes control plane on three members that kubeadm configures, and kills
//! each member once while the API server and the controllers store and watch their state.
//!
//! kubeadm writes the certificates and the static pod manifests. The test acts as the kubelet: it
//! runs each manifest's command and environment unchanged, and sends its probes. Each node has its
//! own network namespace and its own `/etc`, because kubeadm uses fixed ports and paths.

mod large_lists;
mod suites;

use std::path::{Path, PathBuf};
use std::process::Command;

use quoin_tests::ctl::{Etcdctl, Outcome};
use quoin_tests::install::{from_conda_forge, succeed};
use quoin_tests::links::{address, isolated};
use quoin_tests::programs::{subject_etcd, subject_etcdctl};
use quoin_tests::server::{Launch, Server};
use quoin_tests::temp_dir::TempDir;
use quoin_tests::wait;
use serde_json::{Value, json};

const NODES: usize = 3;
/// The version in `tests/programs/kubernetes/packages.txt`. Without it, kubeadm looks up the latest
/// release.
const VERSION: &str = "v1.34.3";
/// The image that `docs/guides/kubeadm.md` configures. kubeadm appends `/etcd` to the repository.
const IMAGE_REPOSITORY: &str = "registry.example.com/quoin";
const IMAGE_TAG: &str = "v3.7.1-quoin.1.0.0";
/// The CAs and the key of the service accounts, which all nodes have in their `pki` directory.
const SHARED_FILES: [&str; 8] = [
    "ca.crt",
    "ca.key",
    "etcd/ca.crt",
    "etcd/ca.key",
    "front-proxy-ca.crt",
    "front-proxy-ca.key",
    "sa.key",
    "sa.pub",
];

/// The directories of the programs pinned in `tests/programs/kubernetes` and
/// `tests/programs/kubeadm`.
struct Programs {
    kubernetes: PathBuf,
    kubeadm: PathBuf,
}

/// A control plane node.
struct Node<'a> {
    name: String,
    /// Holds the node's `etc`, its data directory and its logs.
    dir: PathBuf,
    programs: &'a Programs,
}

impl<'a> Node<'a> {
    /// Creates the node's network namespace on the bridge, and writes its kubeadm configuration.
    fn new(programs: &'a Programs, parent: &Path, position: usize) -> Self {
        let name = node_name(position);
        ip(&format!("netns add {name}"));
        ip(&format!("link add {name} type veth peer name eth0 netns {name}"));
        ip(&format!("link set {name} master nodes up"));
        ip(&format!("-netns {name} address add {}/24 dev eth0", address(position)));
        ip(&format!("-netns {name} link set eth0 up"));
        ip(&format!("-netns {name} link set lo up"));
        let dir = parent.join(&name);
        std::fs::create_dir_all(dir.join("etc/kubernetes/pki/etcd")).expect("a new directory");
        std::fs::write(dir.join("etc/kubeadm.yaml"), kubeadm_config(&dir, position))
            .expect("the directory is writable");
        Self { name, dir, programs }
    }

    /// Returns the path under which the test sees `/etc/kubernetes/<name>` of this node.
    fn file(&self, name: &str) -> String {
        self.dir.join("etc/kubernetes").join(name).display().to_string()
    }

    /// Returns a command that runs `program` on this node.
    fn launch(&self, program: &Path, log: &str) -> Launch {
        Launch::new(Path::new("nsenter"), &self.dir, log)
            .args(&[&format!("--net=/run/netns/{}", self.name), "unshare", "--mount", "sh", "-c"])
            .args(&[r#"mount --bind "$0/etc" /etc && exec "$@""#, &self.dir.display().to_string()])
            .args(&[&program.display().to_string()])
    }

    fn run(&self, program: &Path, args: &[&str]) -> Outcome {
        let launch = self.launch(program, "command").args(args);
        let args: Vec<&str> = launch.args.iter().map(String::as_str).collect();
        Etcdctl::bare(&launch.program).run(&args)
    }

    fn init_phase(&self, group: &str, phase: &str) {
        let args = ["init", "phase", group, phase, "--config=/etc/kubeadm.yaml"];
        let outcome = self.run(&self.programs.kubeadm.join("kubeadm"), &args);
        assert_eq!(outcome.code, 0, "{args:?}: {outcome:?}");
    }

    fn kubectl(&self) -> Etcdctl {
        Etcdctl::bare(&self.programs.kubernetes.join("kubectl"))
            .env("KUBECONFIG", &self.file("super-admin.conf"))
            .env("HOME", &self.dir.display().to_string())
    }

    /// Returns quoin's `etcdctl` for all members.
    fn etcdctl(&self) -> Etcdctl {
        Etcdctl::new(&subject_etcdctl(), &client_urls())
            .env("ETCDCTL_CACERT", &self.file("pki/etcd/ca.crt"))
            .env("ETCDCTL_CERT", &self.file("pki/etcd/healthcheck-client.crt"))
            .env("ETCDCTL_KEY", &self.file("pki/etcd/healthcheck-client.key"))
    }

    /// Returns the only container of a static pod.
    fn container(&self, pod: &str) -> Value {
        let manifest = format!("--filename={}", self.file(&format!("manifests/{pod}.yaml")));
        // An empty local patch converts the YAML to JSON.
        let args = ["patch", "--local", &manifest, "--type=merge", "--patch={}", "--output=json"];
        let manifest: Value = serde_json::from_str(&self.kubectl().ok(&args)).expect("JSON");
        manifest["spec"]["containers"][0].clone()
    }

    /// Starts a container's command with its environment.
    fn start(&self, container: &Value) -> Server {
        let command: Vec<&str> = list(&container["command"]).map(text).collect();
        let program = match command[0] {
            "etcd" => subject_etcd(),
            other => self.programs.kubernetes.join(other),
        };
        let mut launch = self.launch(&program, command[0]).args(&command[1..]);
        for variable in list(&container["env"]) {
            launch = launch.env(text(&variable["name"]), text(&variable["value"]));
        }
        Server::spawn(&launch)
    }

    /// Waits until each of a container's three probes succeeds.
    fn wait_for_probes(&self, container: &Value) {
        for probe in ["startupProbe", "livenessProbe", "readinessProbe"] {
            let get = &container[probe]["httpGet"];
            let port = list(&container["ports"]).find(|port| port["name"] == get["port"]);
            let port = &port.expect("the probe names a port")["containerPort"];
            let [scheme, host, path] = ["scheme", "host", "path"].map(|field| text(&get[field]));
            let url = format!("{scheme}://{host}:{port}{path}");
            let timeout = container[probe]["timeoutSeconds"].to_string();
            wait::until(&format!("{probe} of {}", self.name), || {
                self.run(Path::new("curl"), &["--fail", "--max-time", &timeout, &url]).code == 0
            });
        }
    }
}

#[test]
fn kubernetes_works_while_each_member_is_killed_once() {
    // Install first, because the namespace has no route out.
    let programs = Programs {
        kubernetes: from_conda_forge("kubernetes"),
        kubeadm: from_conda_forge("kubeadm"),
    };
    isolated(|| {
        let dir = TempDir::new("kubernetes");
        kill_each_member(&configure_nodes(&programs, dir.path()));
    });
}

fn kill_each_member(nodes: &[Node<'_>]) {
    let etcds: Vec<Value> = nodes.iter().map(|node| node.container("etcd")).collect();
    assert_eq!(etcds[0]["image"], format!("{IMAGE_REPOSITORY}/etcd:{IMAGE_TAG}"));
    let mut members: Vec<Server> = (0..NODES).map(|at| nodes[at].start(&etcds[at])).collect();
    (0..NODES).for_each(|at| nodes[at].wait_for_probes(&etcds[at]));
    let (first, kubectl) = (&nodes[0], nodes[0].kubectl());
    let _api = first.start(&first.container("kube-apiserver"));
    wait::until("ready", || kubectl.run(&["get", "--raw", "/readyz"]).code == 0);
    let _controllers = first.start(&first.container("kube-controller-manager"));
    let pods = || kubectl.run(&["get", "pods", "--output=name"]).stdout.lines().count();

    kubectl.ok(&["config", "set-context", "--current", "--namespace=shop"]);
    kubectl.ok(&["create", "namespace", "shop"]);
    kubectl.ok(&["create", "deployment", "web", "--image=none", "--replicas=5"]);
    wait::until("5 pods", || pods() == 5);
    for (position, node) in nodes.iter().enumerate() {
        members[position].kill();
        let name = format!("map-{position}");
        // An in-flight request may report failure even though it was applied.
        wait::until("a write without one member", || {
            let made = kubectl.run(&["create", "configmap", &name, "--from-literal=a=b"]);
            made.code == 0 || made.stderr.contains("already exists")
        });
        members[position] = node.start(&etcds[position]);
        node.wait_for_probes(&etcds[position]);
    }
    // The controllers see this change through watches that have failed over between members.
    wait::until("scaled", || {
        kubectl.run(&["scale", "deployment", "web", "--replicas=2"]).code == 0
    });
    wait::until("2 pods", || pods() == 2);
    let maps = kubectl.ok(&["get", "configmaps", "--output=name"]);
    (0..NODES).for_each(|at| assert!(maps.contains(&format!("configmap/map-{at}\n")), "{maps}"));

    kubectl.ok(&["delete", "namespace", "shop", "--timeout=90s"]);
    let keys = first.etcdctl().ok(&["get", "/registry/", "--prefix", "--keys-only"]);
    assert!(keys.contains("/registry/namespaces/default\n"), "{keys}");
    assert!(!keys.contains("/shop/") && !keys.contains("/shop\n"), "{keys}");
}

/// Creates the nodes, and runs kubeadm on each.
fn configure_nodes<'a>(programs: &'a Programs, dir: &Path) -> Vec<Node<'a>> {
    // `ip netns` keeps its names in `/run`. This mount is private to the test.
    succeed(Command::new("mount").args(["--no-mtab", "--types", "tmpfs", "none", "/run"]));
    ip("link add nodes type bridge");
    ip(&format!("address add {}/24 dev nodes", address(NODES)));
    ip("link set nodes up");
    let nodes: Vec<Node<'_>> = (0..NODES).map(|at| Node::new(programs, dir, at)).collect();
    let first = &nodes[0];
    first.init_phase("certs", "all");
    first.init_phase("kubeconfig", "controller-manager");
    for node in &nodes[1..] {
        for name in SHARED_FILES.map(|name| format!("pki/{name}")) {
            std::fs::copy(first.file(&name), node.file(&name)).expect("kubeadm wrote the file");
        }
        node.init_phase("certs", "all");
    }
    for node in &nodes {
        node.init_phase("kubeconfig", "super-admin");
        node.init_phase("control-plane", "all");
        node.init_phase("etcd", "local");
    }
    nodes
}

/// Returns the kubeadm configuration of the node at `position`, whose files are in `dir`.
fn kubeadm_config(dir: &Path, position: usize) -> String {
    // An API server that uses only its local member fails with it.
    let api_server_args = json!([{"name": "etcd-servers", "value": client_urls().join(",")}]);
    let peers = (0..NODES).map(|at| format!("{}=https://{}:2380", node_name(at), address(at)));
    let peers = peers.collect::<Vec<String>>().join(",");
    // Naming a socket keeps kubeadm from searching for the host's container runtime.
    let socket = format!("unix://{}", dir.join("cri.sock").display());
    let init = json!({
        "apiVersion": "kubeadm.k8s.io/v1beta4",
        "kind": "InitConfiguration",
        "localAPIEndpoint": {"advertiseAddress": address(position)},
        "nodeRegistration": {"name": node_name(position), "criSocket": socket},
    });
    let cluster = json!({
        "apiVersion": "kubeadm.k8s.io/v1beta4",
        "kind": "ClusterConfiguration",
        "kubernetesVersion": VERSION,
        "etcd": {"local": {
            "imageRepository": IMAGE_REPOSITORY,
            "imageTag": IMAGE_TAG,
            "dataDir": dir.join("data"),
            "extraArgs": [{"name": "initial-cluster", "value": peers}],
        }},
        "apiServer": {"extraArgs": api_server_args},
        // The controller manager creates this directory, by default under `/usr`.
        "controllerManager": {
            "extraArgs": [{"name": "flex-volume-plugin-dir", "value": dir.join("plugins")}],
        },
    });
    format!("---\n{init}\n---\n{cluster}\n")
}

fn node_name(position: usize) -> String {
    format!("node{}", position + 1)
}

fn client_urls() -> Vec<String> {
    (0..NODES).map(|position| format!("https://{}:2379", address(position))).collect()
}

fn ip(arguments: &str) {
    succeed(Command::new("ip").args(arguments.split(' ')));
}

/// Returns the items of a list, which a manifest omits if it is empty.
fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

fn text(value: &Value) -> &str {
    value.as_str().expect("the manifest has a string here")
}
