"""A client of a Kubernetes API server, and such a server without nodes."""

import contextlib
import json
import os
import shlex
import socket
import ssl
import subprocess
import time
import urllib.error
import urllib.request
from collections.abc import Callable
from pathlib import Path
from typing import Any

Object = dict[str, Any]

CHECKOUT = Path(__file__).resolve().parents[3]
CHART = CHECKOUT / "contrib/helm/quoin"
NAMESPACE = "store"
CORE = f"/api/v1/namespaces/{NAMESPACE}"
APPS = f"/apis/apps/v1/namespaces/{NAMESPACE}"
IMAGE = {"image": {"repository": "registry.example.com/quoin"}}
PATIENCE_S = 300
CONTROLLERS = "statefulset,job,pvc-protection,garbagecollector"


def wait[T](what: str, attempt: Callable[[], T]) -> T:
    """Returns the first true result of `attempt`."""
    deadline = time.monotonic() + PATIENCE_S
    while time.monotonic() < deadline:
        if result := attempt():
            return result
        time.sleep(0.5)
    raise AssertionError(f"timed out: {what}")


def run(*command: str | Path) -> str:
    """Returns the output of a command that must succeed."""
    done = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE_S)
    assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
    return done.stdout


def free_ports(count: int) -> list[int]:
    with contextlib.ExitStack() as stack:
        servers = [stack.enter_context(socket.create_server(("127.0.0.1", 0)))
                   for _ in range(count)]
        return [server.getsockname()[1] for server in servers]


class Api:
    """A client of an API server, and Helm. Enforces the restricted level in `NAMESPACE`."""

    def __init__(self, directory: Path, url: str, authority: Path, token: str) -> None:
        self.directory, self.url, self.token = directory, url, token
        self.tls = ssl.create_default_context(cafile=authority)
        self.write_kubeconfig(authority)
        wait("the API server", self.is_ready)
        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        self.create("/api/v1/namespaces", {"metadata": {"name": NAMESPACE, "labels": labels}})

    def write_kubeconfig(self, authority: Path) -> None:
        cluster = {"server": self.url, "certificate-authority": str(authority)}
        context = {"cluster": "it", "user": "it", "namespace": NAMESPACE}
        self.kubeconfig = self.directory / "kubeconfig"
        self.kubeconfig.touch(0o600)
        self.kubeconfig.write_text(json.dumps({
            "apiVersion": "v1", "kind": "Config", "current-context": "it",
            "clusters": [{"name": "it", "cluster": cluster}],
            "users": [{"name": "it", "user": {"token": self.token}}],
            "contexts": [{"name": "it", "context": context}],
        }))

    def is_ready(self) -> bool:
        try:
            return self.request("GET", "/readyz")[0] == 200
        except OSError:
            return False

    def request(self, method: str, path: str, body: Object | None = None) -> tuple[int, bytes]:
        kind = "merge-patch+json" if method == "PATCH" else "json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": f"application/{kind}"}
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(self.url + path, data, headers, method=method)
        opener = urllib.request.build_opener(
            urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=self.tls))
        try:
            with opener.open(request, timeout=60) as response:
                return response.status, response.read()
        except urllib.error.HTTPError as error:
            return error.code, error.read()

    def call(self, method: str, path: str, body: Object | None = None) -> Object:
        """Returns the response to a request that must succeed."""
        status, response = self.request(method, path, body)
        assert status < 300, f"{method} {path}: {response!r}"
        return json.loads(response)

    def get(self, path: str) -> Object:
        return self.call("GET", path)

    def create(self, path: str, body: Object) -> Object:
        return self.call("POST", path, body)

    def execute(self, *command: str | Path, stdin: str = "") -> tuple[int, str]:
        """Runs a client of this API server. Returns the exit code, and the output or the error."""
        environment = {"PATH": os.environ["PATH"], "HOME": str(self.directory),
                       "KUBECONFIG": str(self.kubeconfig)}
        done = subprocess.run(command, input=stdin, env=environment, capture_output=True,
                              text=True, timeout=PATIENCE_S)
        return done.returncode, done.stdout + (done.stderr if done.returncode else "")

    def follow_advice(self, message: str) -> None:
        """Runs the kubectl commands in a message of the chart."""
        commands = [line for line in message.splitlines() if line.startswith("  kubectl ")]
        assert commands, message
        for command in commands:
            code, output = self.execute(*shlex.split(command))
            assert code == 0, f"{command}: {output}"

    def try_helm(self, *args: str | Path, values: Object | None = None) -> tuple[int, str]:
        if values is None:
            return self.execute("helm", *args)
        return self.execute("helm", *args, "--values=-", stdin=json.dumps(IMAGE | values))

    def helm(self, *args: str | Path, values: Object | None = None) -> str:
        code, output = self.try_helm(*args, values=values)
        assert code == 0, f"helm {args}: {output}"
        return output

    def helm_rejects(self, reason: str, *args: str | Path, values: Object) -> str:
        code, output = self.try_helm(*args, values=values)
        assert code != 0 and reason in output, f"expected {reason!r} for {values}: {output}"
        return output


class ControlPlane(Api):
    """An API server without nodes. `stack` stops the processes."""

    def __init__(self, directory: Path, stack: contextlib.ExitStack) -> None:
        self.directory, self.stack = directory, stack
        client, peer, port = (f"127.0.0.1:{port}" for port in free_ports(3))
        self.spawn("etcd", os.environ["QUOIN_ETCD"], "--data-dir=etcd",
                   f"--listen-client-urls=http://{client}", f"--listen-peer-urls=http://{peer}",
                   f"--advertise-client-urls=http://{client}")
        run("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=api",
            "-addext", "subjectAltName=IP:127.0.0.1",
            "-keyout", directory / "api.key", "-out", directory / "api.crt")
        (directory / "users.csv").write_text("secret,admin,1,system:masters\n")
        self.spawn(
            "api", "kube-apiserver", f"--etcd-servers=http://{client}",
            f"--secure-port={port.split(':')[1]}", "--bind-address=127.0.0.1",
            "--advertise-address=127.0.0.1", "--endpoint-reconciler-type=none",
            "--tls-cert-file=api.crt", "--tls-private-key-file=api.key",
            "--service-account-key-file=api.crt", "--service-account-signing-key-file=api.key",
            "--service-account-issuer=https://localhost", "--token-auth-file=users.csv",
            "--service-cluster-ip-range=10.0.0.0/24", "--authorization-mode=RBAC")
        super().__init__(directory, f"https://{port}", directory / "api.crt", "secret")
        self.create(f"{CORE}/serviceaccounts", {"metadata": {"name": "default"}})

    def spawn(self, name: str, *command: str) -> None:
        with (self.directory / f"{name}.log").open("w") as log:
            process = subprocess.Popen(command, cwd=self.directory, stdout=log, stderr=log,
                                       env={"PATH": os.environ["PATH"]})
        self.stack.callback(process.wait)
        self.stack.callback(process.kill)

    def start_controllers(self, controllers: str = CONTROLLERS) -> None:
        self.start_component("kube-controller-manager", f"--controllers={controllers}")

    def start_component(self, program: str, *flags: str) -> None:
        self.spawn(program, program, f"--kubeconfig={self.kubeconfig}", "--leader-elect=false",
                   "--secure-port=0", *flags)
