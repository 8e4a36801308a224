"""A Kubernetes cluster that kubeadm builds on disposable hosts, with DNS and Services."""

import json
import shutil
from pathlib import Path

from control_plane import Api, Object, run, wait
from host import Host
from images import BUSYBOX, released, write_image

REPOSITORY = "registry.example.com/k8s"
QUOIN = "registry.example.com/quoin"
VERSION = "v1.34.3"
KUBEADM = "kubeadm.k8s.io/v1beta4"
PAUSE = f"{REPOSITORY}/pause:3.10.1"
ADMIN = "--kubeconfig=/etc/kubernetes/admin.conf"
REGISTRATION = {"criSocket": "unix:///run/containerd/containerd.sock", "imagePullPolicy": "Never",
                "taints": []}
# The default is below /usr, which is read-only.
VOLUME_PLUGINS = "/var/lib/kubelet/volume-plugins"

# A process without CAP_SYS_RESOURCE cannot lower an OOM score, so nothing here asks for that.
CONTAINERD = f"""version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{PAUSE}"
restrict_oom_score_adj = true
cni.bin_dir = "/usr/lib/cni"
"""
KUBELET = {
    "apiVersion": "kubelet.config.k8s.io/v1beta1", "kind": "KubeletConfiguration",
    "cgroupDriver": "cgroupfs", "featureGates": {"KubeletInUserNamespace": True},
    "oomScoreAdj": 0, "maxOpenFiles": 4096, "volumePluginDir": VOLUME_PLUGINS,
    "imageGCHighThresholdPercent": 100,
    "evictionHard": {"nodefs.available": "0%", "imagefs.available": "0%"},
}
# Does what the kubelet's systemd unit does: restarts it until kubeadm has written its files.
KUBELET_UNIT = """for _ in $(seq 3600); do
    test -e /var/lib/kubelet/config.yaml && . /var/lib/kubelet/kubeadm-flags.env &&
        kubelet --config=/var/lib/kubelet/config.yaml --kubeconfig=/etc/kubernetes/kubelet.conf \\
            --bootstrap-kubeconfig=/etc/kubernetes/bootstrap-kubelet.conf $KUBELET_KUBEADM_ARGS
    sleep 1
done"""
# kubeadm's own Corefile needs a newer CoreDNS, and a server to forward to.
COREFILE = """.:53 {
    errors
    health
    ready
    kubernetes cluster.local in-addr.arpa ip6.arpa {
        pods insecure
    }
}"""


def quoin_tag() -> str:
    """Returns the tag that starts with etcd's version, as kubeadm requires."""
    return released()[1][0]


def arguments(flags: dict[str, str]) -> Object:
    return {"extraArgs": [{"name": name, "value": value} for name, value in flags.items()]}


class Cluster:
    """Starts the hosts. `initialize` creates the cluster on the first, and `join` adds others."""

    def __init__(self, directory: Path, count: int = 1) -> None:
        self.directory = directory
        self.hosts = [Host(directory, number) for number in range(1, count + 1)]
        self.first = self.hosts[0]
        self.endpoint = f"{self.first.address}:6443"
        for host in self.hosts:
            self.start_runtime(host)
        self.import_images()

    def start_runtime(self, host: Host) -> None:
        subnet = f"10.244.{host.number}.0/24"
        bridge = {"type": "bridge", "bridge": "cni0", "isDefaultGateway": True,
                  "hairpinMode": True, "ipam": {"type": "host-local", "subnet": subnet}}
        network = {"cniVersion": "1.0.0", "name": "pods", "plugins": [bridge]}
        host.write("/etc/cni/net.d/pods.conflist", json.dumps(network))
        route = ["ip", "route", "add", subnet, "via", host.address]
        run(*route)
        for other in self.hosts:
            if other is not host:
                other.run(*route)

        host.write("/etc/containerd/config.toml", CONTAINERD)
        host.spawn("containerd", "containerd")
        wait("containerd", lambda: host.succeeds("ctr", "version"))
        host.spawn("kubelet", "bash", "-c", KUBELET_UNIT)

    def import_images(self) -> None:
        self.add_image(PAUSE, {"/bin/sleep": BUSYBOX}, "sleep 86400")
        coredns = {"/coredns": Path(shutil.which("coredns"))}
        self.add_image(f"{REPOSITORY}/coredns:v1.12.1", coredns, "/coredns")
        for name in ["kube-apiserver", "kube-controller-manager", "kube-scheduler"]:
            program = {f"/usr/local/bin/{name}": Path(shutil.which(name))}
            self.add_image(f"{REPOSITORY}/{name}:{VERSION}", program)

        archive, tags = released()
        names = [f"{QUOIN}/etcd:{tags[0]}", f"{QUOIN}:{tags[1]}", f"{QUOIN}:next"]
        self.images("import", archive)
        self.images("tag", f"localhost/quoin:{tags[0]}", *names)

    def add_image(self, name: str, programs: dict[str, Path], entrypoint: str = "") -> None:
        archive = self.directory / "image.tar"
        write_image(archive, name, programs, entrypoint)
        self.images("import", archive)
        archive.unlink()

    def images(self, *args: str | Path) -> None:
        for host in self.hosts:
            host.run("ctr", "--namespace=k8s.io", "images", *args)

    def initialize(self, repository: str = QUOIN, tag: str = "") -> Api:
        """Runs `kubeadm init` with the image `repository`/etcd. Returns a client for the test."""
        # Two control planes share two cores with the test, so a lease could expire by chance.
        election = {"leader-elect-lease-duration": "60s", "leader-elect-renew-deadline": "50s"}
        initial = {"apiVersion": KUBEADM, "kind": "InitConfiguration",
                   "localAPIEndpoint": {"advertiseAddress": self.first.address},
                   "nodeRegistration": REGISTRATION}
        cluster = {
            "apiVersion": KUBEADM, "kind": "ClusterConfiguration", "kubernetesVersion": VERSION,
            "controlPlaneEndpoint": self.endpoint, "imageRepository": REPOSITORY,
            "etcd": {"local": {"imageRepository": repository, "imageTag": tag or quoin_tag()}},
            "controllerManager": arguments(election | {"flex-volume-plugin-dir": VOLUME_PLUGINS}),
            "scheduler": arguments(election),
            # Its pod is privileged, and could change the real machine's settings.
            "proxy": {"disabled": True},
        }
        self.kubeadm(self.first, "init", [initial, cluster, KUBELET])

        self.start_services()
        self.kubectl("create", "serviceaccount", "test")
        self.kubectl("create", "clusterrolebinding", "test", "--clusterrole=cluster-admin",
                     "--serviceaccount=default:test")
        token = self.kubectl("create", "token", "test", "--duration=3h").strip()
        authority = self.first.path("/etc/kubernetes/pki/ca.crt")
        return Api(self.directory, f"https://{self.endpoint}", authority, token)

    def start_services(self) -> None:
        """Makes Services and their names work, in pods and in the test."""
        self.start_proxy(self.first)
        system = "--namespace=kube-system"
        corefile = json.dumps({"data": {"Corefile": COREFILE}})
        self.kubectl(system, "patch", "configmap/coredns", "--patch", corefile)
        self.kubectl(system, "scale", "deployment/coredns", "--replicas=1")
        self.kubectl(system, "delete", "pods", "--selector=k8s-app=kube-dns", "--wait=false")
        self.kubectl(system, "rollout", "status", "deployment/coredns")

        run("ip", "route", "add", "10.96.0.0/12", "via", self.first.address)
        resolver = self.directory / "resolv.conf"
        resolver.write_text("nameserver 10.96.0.10\n")
        run("mount", "--bind", resolver, "/etc/resolv.conf")

    def start_proxy(self, host: Host) -> None:
        host.write("/etc/proxy.conf", self.first.path("/etc/kubernetes/admin.conf").read_text())
        host.spawn("kube-proxy", "kube-proxy", "--kubeconfig=/etc/proxy.conf", "--oom-score-adj=0",
                   "--conntrack-max-per-core=0", "--conntrack-tcp-timeout-established=0",
                   "--conntrack-tcp-timeout-close-wait=0")

    def join(self, host: Host, is_control_plane: bool) -> None:
        *_, token, _, digest = self.first.run(
            "kubeadm", "token", "create", "--print-join-command").split()
        discovery = {"apiServerEndpoint": self.endpoint, "token": token, "caCertHashes": [digest]}
        joining: Object = {"apiVersion": KUBEADM, "kind": "JoinConfiguration",
                           "discovery": {"bootstrapToken": discovery},
                           "nodeRegistration": REGISTRATION}
        if is_control_plane:
            upload = self.first.run("kubeadm", "init", "phase", "upload-certs", "--upload-certs",
                                    "--config=/etc/kubeadm.yaml")
            joining["controlPlane"] = {"certificateKey": upload.split()[-1],
                                       "localAPIEndpoint": {"advertiseAddress": host.address}}
        self.kubeadm(host, "join", [joining])
        self.start_proxy(host)

    def kubeadm(self, host: Host, command: str, documents: list[Object]) -> None:
        host.write("/etc/kubeadm.yaml", "\n---\n".join(map(json.dumps, documents)))
        host.run("kubeadm", command, "--config=/etc/kubeadm.yaml")

    def kubectl(self, *args: str) -> str:
        return self.first.run("kubectl", ADMIN, *args)
