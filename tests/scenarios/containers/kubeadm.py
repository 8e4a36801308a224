"""Follows docs/guides/kubeadm.md: a cluster moves from etcd to quoin, grows, and moves back."""

import json
import os
import re
import sys
import time
from pathlib import Path

from cluster import ADMIN, QUOIN, REPOSITORY, Cluster, quoin_tag
from control_plane import wait
from host import Host
from images import BUSYBOX
from network import isolate

ETCD_TAG = "3.7.0-0"
ETCD = f"{REPOSITORY}/etcd:{ETCD_TAG}"
MANIFEST = "/etc/kubernetes/manifests/etcd.yaml"
PKI = "/etc/kubernetes/pki/etcd"
SYSTEM = "--namespace=kube-system"
TRIAL_PAGE = Path(__file__).resolve().parents[3] / "docs/guides/trial.md"


class Operator:
    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.steps: list[str] = []

    def etcdctl(self, host: Host, *args: str) -> tuple[int, str]:
        return self.cluster.first.execute(
            "kubectl", ADMIN, SYSTEM, "--request-timeout=30s", "exec", f"etcd-{host.name}", "--",
            "etcdctl", "--endpoints=https://127.0.0.1:2379", f"--cacert={PKI}/ca.crt",
            f"--cert={PKI}/healthcheck-client.crt", f"--key={PKI}/healthcheck-client.key", *args)

    def deploy(self) -> None:
        image = f"{REPOSITORY}/httpd:1"
        self.cluster.add_image(image, {"/bin/httpd": BUSYBOX}, "httpd -f -p 8080 -h /etc")
        self.cluster.kubectl("create", "deployment", "web", f"--image={image}", "--replicas=2")
        spec = {"template": {"spec": {"terminationGracePeriodSeconds": 1}}}
        self.cluster.kubectl("patch", "deployment/web", "--patch", json.dumps({"spec": spec}))
        self.cluster.kubectl("expose", "deployment/web", "--port=8080")

    def trial(self, host: Host) -> None:
        """Runs the pod of docs/guides/trial.md for a few seconds."""
        pod = TRIAL_PAGE.read_text().split("```yaml\n")[1].split("```")[0]
        pod = re.sub("image: .*", f"image: {QUOIN}/etcd:{quoin_tag()}", pod)
        host.write("/etc/trial.yaml", pod.replace("node1", host.name).replace("24h", "15s"))
        self.cluster.kubectl("create", "--filename=/etc/trial.yaml")

        phase = [SYSTEM, "get", "pod/quoin-trial", "-ojsonpath={.status.phase}"]
        wait("the trial", lambda: self.cluster.kubectl(*phase) in ("Succeeded", "Failed"))
        verdict = self.cluster.kubectl(SYSTEM, "logs", "quoin-trial")
        print(verdict, flush=True)
        assert self.cluster.kubectl(*phase) == "Succeeded"
        assert re.search(r"(?m)^  [1-9]\d* revisions with", verdict), "nothing was compared"

    def swap(self, host: Host, image: str) -> None:
        """Changes only the image of a host's member, which must start at its first attempt."""
        host.write(MANIFEST, re.sub("image: .*", f"image: {image}", host.path(MANIFEST).read_text()))

        status = "{.status.containerStatuses[0].%s}"
        fields = f"jsonpath={{.spec.containers[0].image}} {status % 'ready'} {status % 'restartCount'}"
        query = ["kubectl", ADMIN, SYSTEM, "--request-timeout=5s", "get", f"pod/etcd-{host.name}",
                 "--output", fields]
        wait(image, lambda: self.cluster.first.execute(*query) == (0, f"{image} true 0"))

    def record_image(self) -> None:
        """Names quoin in the configuration from which kubeadm writes the manifests of new nodes."""
        name = "configmap/kubeadm-config"
        text = self.cluster.kubectl(SYSTEM, "get", name, "-ojsonpath={.data.ClusterConfiguration}")
        text = re.sub("(?m)^    imageRepository: .*", f"    imageRepository: {QUOIN}", text)
        text = text.replace(ETCD_TAG, quoin_tag())
        patch = json.dumps({"data": {"ClusterConfiguration": text}})
        self.cluster.kubectl(SYSTEM, "patch", name, "--patch", patch)

    def check(self, step: str, *programs: str) -> None:
        """Requires that the hosts run `programs`, have every write, and complete a rollout."""
        self.steps.append(step)
        self.cluster.kubectl("create", "configmap", f"step-{step}")
        prefix = "/registry/configmaps/default/step-"
        for host, program in zip(self.cluster.hosts, programs, strict=False):
            wait("health", lambda host=host: self.etcdctl(host, "endpoint", "health")[0] == 0)
            page = host.run("curl", "--fail", "--silent", "http://127.0.0.1:2381/metrics")
            assert ("\nquoin_" in page) == (program == "quoin"), f"{host.name} runs no {program}"
            keys = self.etcdctl(host, "get", prefix, "--prefix", "--keys-only")[1].split()
            assert keys == sorted(prefix + name for name in self.steps), keys

        members = self.etcdctl(self.cluster.first, "member", "list")[1]
        assert len(re.findall("started, .*, false", members)) == len(programs), members

        self.cluster.kubectl("set", "env", "deployment/web", f"STEP={step}")
        self.cluster.kubectl("rollout", "status", "deployment/web")
        service = self.cluster.kubectl("get", "service/web", "-ojsonpath={.spec.clusterIP}")
        request = ["curl", "--fail", "--max-time", "3", f"http://{service}:8080/hostname"]
        wait("the Service", lambda: self.cluster.first.succeeds(*request))
        print(f"{time.strftime('%T')} {step}", flush=True)


def main(directory: Path) -> None:
    cluster = Cluster(directory, 2)
    first, second = cluster.hosts
    cluster.add_image(ETCD, {f"/usr/local/bin/{name}": Path(os.environ[f"REFERENCE_{name.upper()}"])
                             for name in ["etcd", "etcdctl"]})
    cluster.initialize(REPOSITORY, ETCD_TAG)
    operator = Operator(cluster)
    operator.deploy()
    operator.check("init", "etcd")
    operator.trial(first)

    operator.swap(first, f"{QUOIN}/etcd:{quoin_tag()}")
    operator.record_image()
    operator.check("swap", "quoin")
    code, output = operator.etcdctl(first, "snapshot", "save", "/var/lib/etcd/backup.db")
    assert code == 0, output
    assert first.path("/var/lib/etcd/backup.db").stat().st_size > 0

    cluster.join(second, is_control_plane=True)
    operator.check("join", "quoin", "quoin")

    operator.swap(second, ETCD)
    operator.check("mixed", "quoin", "etcd")
    operator.swap(first, ETCD)
    operator.check("back", "etcd", "etcd")


if __name__ == "__main__":
    isolate()
    main(Path(sys.argv[1]))
