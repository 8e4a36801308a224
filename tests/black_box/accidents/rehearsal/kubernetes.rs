//! An API server with its own controller manager. Two of these share the store, as two nodes do.

use std::path::Path;

use quoin_tests::ctl::Etcdctl;
use quoin_tests::install::from_conda_forge;
use quoin_tests::ports::free_port;
use quoin_tests::server::{Launch, Server};
use quoin_tests::wait;
use serde_json::json;

use super::stage::{ROOT, Stage};

const API_SERVER_FLAGS: [&str; 6] = [
    "--bind-address=127.0.0.1",
    "--advertise-address=127.0.0.1",
    "--endpoint-reconciler-type=none",
    "--service-cluster-ip-range=10.0.0.0/24",
    "--service-account-issuer=https://localhost",
    "--disable-admission-plugins=ServiceAccount",
];
/// The two garbage collectors would delete the pods, whose nodes and owners do not exist.
const CONTROLLERS: &str =
    "--controllers=*,-garbage-collector-controller,-pod-garbage-collector-controller";

pub(super) struct ControlPlane {
    pub(super) name: String,
    pub(super) url: String,
    /// The controller manager exits when it cannot renew its lease.
    pub(super) lost_leaderships: u64,
    controller_launch: Launch,
    controller_manager: Server,
    api_server: Server,
}

impl ControlPlane {
    /// Starts both programs, and waits until the controller manager leads.
    pub(super) fn start(stage: &Stage, name: &str, endpoints: &[String]) -> Self {
        let programs = from_conda_forge("kubernetes");
        let home = stage.home(name);
        let port = free_port();
        let url = format!("https://127.0.0.1:{port}");
        let [certificate, key] = stage.authority.files(ROOT);
        let ca = stage.authority.path("ca.pem");

        let launch = Launch::new(&programs.join("kube-apiserver"), &home, "kube-apiserver")
            .args(&API_SERVER_FLAGS)
            .args(&["--secure-port", &port.to_string(), "--etcd-servers", &endpoints.join(",")])
            .args(&["--etcd-cafile", &ca, "--etcd-certfile", &certificate, "--etcd-keyfile", &key])
            .args(&["--client-ca-file", &ca])
            .args(&["--tls-cert-file", &certificate, "--tls-private-key-file", &key])
            .args(&["--service-account-key-file", &certificate])
            .args(&["--service-account-signing-key-file", &key]);
        let api_server = Server::spawn(&launch);

        let kubeconfig = write_kubeconfig(&home, &url, &ca, [&certificate, &key]);
        let kubectl = Etcdctl::bare(&programs.join("kubectl"));
        let kubectl =
            kubectl.env("KUBECONFIG", &kubeconfig).env("HOME", &home.display().to_string());
        kubectl.until_ok(&["get", "--raw", "/readyz"]);

        let controller_launch =
            Launch::new(&programs.join("kube-controller-manager"), &home, "controller-manager")
                .args(&["--kubeconfig", &kubeconfig, "--secure-port=0", CONTROLLERS])
                .args(&["--leader-elect-resource-name", name, "--flex-volume-plugin-dir=plugins"]);
        let controller_manager = Server::spawn(&controller_launch);
        wait::until("the controller manager has listed the pods", || {
            let log = controller_manager.log_text();
            log.contains(r#""Caches are synced" controller="ReplicaSet""#)
        });

        Self {
            name: name.to_owned(),
            url,
            lost_leaderships: 0,
            controller_launch,
            controller_manager,
            api_server,
        }
    }

    /// Acts as the kubelet, so that a run counts every loss.
    pub(super) fn restart_if_exited(&mut self) {
        assert_eq!(self.api_server.try_exit(), None, "the API server has exited");
        if self.controller_manager.try_exit().is_some() {
            let log = self.controller_manager.log_text();
            assert!(log.contains("leaderelection lost"), "{}", self.controller_manager.log_tail());
            self.lost_leaderships += 1;
            self.controller_manager = Server::spawn(&self.controller_launch);
        }
    }
}

fn write_kubeconfig(home: &Path, url: &str, ca: &str, [certificate, key]: [&str; 2]) -> String {
    let config = json!({
        "apiVersion": "v1",
        "kind": "Config",
        "current-context": "only",
        "contexts": [{"name": "only", "context": {"cluster": "only", "user": "only"}}],
        "clusters": [{"name": "only", "cluster": {"server": url, "certificate-authority": ca}}],
        "users": [{"name": "only", "user": {"client-certificate": certificate, "client-key": key}}],
    });
    let path = home.join("kubeconfig");
    std::fs::write(&path, config.to_string()).unwrap();
    path.display().to_string()
}
