"""Stands in for the scheduler, the kubelet, the volume provisioner and the cluster's DNS."""

import base64
import http.client
import os
import re
import socket
import subprocess
import threading
import time
import traceback
from pathlib import Path

from control_plane import CORE, NAMESPACE, ControlPlane, Object
from sandbox import Container, Sandbox

TICK_S = 0.25
# A pod with this image tag never starts.
MISSING_TAG = "missing"


def is_ready(pod: Object) -> bool:
    conditions = pod["status"].get("conditions", [])
    is_passing = any(it["type"] == "Ready" and it["status"] == "True" for it in conditions)
    return is_passing and "deletionTimestamp" not in pod["metadata"]


def endpoints(service: Object, pods: list[Object]) -> list[Object]:
    spec = service["spec"]
    return [pod for pod in pods
            if spec["selector"].items() <= pod["metadata"].get("labels", {}).items()
            and "podIP" in pod["status"]
            and (spec.get("publishNotReadyAddresses") or is_ready(pod))]


def host_name(pod: Object) -> str:
    return f"{pod['spec']['hostname']}.{pod['spec']['subdomain']}.{NAMESPACE}.svc.cluster.local"


class Kubelet:
    """A server that exits or fails its liveness probe fails the test, instead of restarting."""

    def __init__(self, plane: ControlPlane, sandbox: Sandbox) -> None:
        self.plane, self.sandbox = plane, sandbox
        self.pods: list[Object] = []
        self.services: list[Object] = []
        self.workers: dict[str, PodWorker] = {}
        # The time that a pod, by name, takes to start.
        self.delays_s: dict[str, float] = {}
        self.stopping = threading.Event()
        threading.excepthook = self.abort
        thread = threading.Thread(target=self.synchronize)
        thread.start()
        plane.stack.callback(thread.join)
        plane.stack.callback(self.stopping.set)

    def abort(self, failure: threading.ExceptHookArgs) -> None:
        if not self.stopping.is_set():
            traceback.print_exception(failure.exc_value)
            os._exit(1)

    def synchronize(self) -> None:
        while not self.stopping.wait(TICK_S):
            self.pods = self.plane.get(f"{CORE}/pods")["items"]
            self.services = self.plane.get(f"{CORE}/services")["items"]
            self.sandbox.publish({
                host_name(pod): pod["status"]["podIP"]
                for service in self.services for pod in endpoints(service, self.pods)
                if pod["spec"].get("subdomain") == service["metadata"]["name"]
            })
            for pod in self.pods:
                uid = pod["metadata"]["uid"]
                if pod["spec"]["containers"][0]["image"].endswith(f":{MISSING_TAG}"):
                    continue
                if uid not in self.workers and self.has_claims(pod):
                    self.workers[uid] = PodWorker(self, pod)
                    threading.Thread(target=self.workers[uid].run, daemon=True).start()
                if uid in self.workers and "deletionTimestamp" in pod["metadata"]:
                    self.workers[uid].deleted.set()

    def has_claims(self, pod: Object) -> bool:
        claims = self.plane.get(f"{CORE}/persistentvolumeclaims")["items"]
        names = {it["metadata"]["name"] for it in claims
                 if "deletionTimestamp" not in it["metadata"]}
        return all(volume["persistentVolumeClaim"]["claimName"] in names
                   for volume in pod["spec"].get("volumes", [])
                   if "persistentVolumeClaim" in volume)

    def behind(self, name: str) -> list[Object]:
        """Returns the pods to which a Service routes."""
        return [pod for service in self.services if service["metadata"]["name"] == name
                for pod in endpoints(service, self.pods)]

    def worker(self, name: str) -> "PodWorker":
        return self.workers[self.plane.get(f"{CORE}/pods/{name}")["metadata"]["uid"]]

    def claim_directory(self, name: str) -> Path:
        uid = self.plane.get(f"{CORE}/persistentvolumeclaims/{name}")["metadata"]["uid"]
        directory = self.sandbox.directory / f"volume-{uid}"
        (directory / "lost+found").mkdir(parents=True, exist_ok=True)
        return directory


class PodWorker:
    """Runs the only container of one pod."""

    def __init__(self, kubelet: Kubelet, pod: Object) -> None:
        self.kubelet, self.plane, self.pod = kubelet, kubelet.plane, pod
        [self.spec] = pod["spec"]["containers"]
        self.name = pod["metadata"]["name"]
        self.path = f"{CORE}/pods/{self.name}"
        self.address = kubelet.sandbox.add_network()
        self.log = kubelet.sandbox.directory / f"{self.name}-{self.address}.log"
        self.deleted = threading.Event()
        self.container = self.resolve()

    def run(self) -> None:
        binding = {"metadata": {"name": self.name}, "target": {"kind": "Node", "name": "node"}}
        self.plane.create(f"{self.path}/binding", binding)
        self.deleted.wait(self.kubelet.delays_s.get(self.name, 0))
        process = self.kubelet.sandbox.start(self.address, self.container, self.log)
        self.report({"phase": "Running", "podIP": self.address})
        if self.pod["spec"]["restartPolicy"] == "Never":
            assert process.wait() == 0, self.log.read_text()
            self.report({"phase": "Succeeded"})
            self.deleted.wait()
        else:
            self.supervise(process)
            process.terminate()
            process.wait(self.pod["spec"]["terminationGracePeriodSeconds"])
        self.kubelet.sandbox.remove_network(self.address)
        options = {"gracePeriodSeconds": 0, "preconditions": {"uid": self.pod["metadata"]["uid"]}}
        self.plane.request("DELETE", self.path, options)

    def supervise(self, process: subprocess.Popen[bytes]) -> None:
        probes = {kind: self.spec[f"{kind}Probe"] for kind in ["startup", "liveness", "readiness"]
                  if f"{kind}Probe" in self.spec}
        due, failures, was_ready = dict.fromkeys(probes, 0.0), dict.fromkeys(probes, 0), False
        while not self.deleted.wait(TICK_S):
            assert process.poll() is None, f"{self.name} exited: {self.log.read_text()}"
            for kind in ["startup"] if "startup" in probes else list(probes):
                if time.monotonic() < due[kind]:
                    continue
                due[kind] = time.monotonic() + probes[kind]["periodSeconds"]
                has_passed = self.probe(probes[kind])
                failures[kind] = 0 if has_passed else failures[kind] + 1
                has_failed = failures[kind] >= probes[kind]["failureThreshold"]
                assert kind == "readiness" or not has_failed, f"{self.name} failed its {kind} probe"
                if kind == "startup" and has_passed:
                    del probes[kind]
                elif kind == "readiness" and (has_failed if was_ready else has_passed):
                    was_ready = has_passed
                    now = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
                    ready = {"type": "Ready", "status": str(was_ready), "lastTransitionTime": now}
                    self.report({"conditions": [ready]})

    def probe(self, probe: Object) -> bool:
        action, timeout_s = probe.get("httpGet") or probe["tcpSocket"], probe["timeoutSeconds"]
        [port] = [it["containerPort"] for it in self.spec["ports"] if it["name"] == action["port"]]
        try:
            with socket.create_connection((self.address, port), timeout_s) as stream:
                if "path" not in action:
                    return True
                connection = http.client.HTTPConnection(self.address, port)
                connection.sock = stream
                connection.request("GET", action["path"])
                return connection.getresponse().status == 200
        except (OSError, http.client.HTTPException):
            return False

    def report(self, status: Object) -> None:
        self.plane.call("PATCH", f"{self.path}/status", {"status": status})

    def resolve(self) -> Container:
        environment: dict[str, str] = {}

        def expand(text: str) -> str:
            return re.sub(r"\$\((\w+)\)", lambda match: environment[match[1]], text)

        for variable in self.spec.get("env", []):
            source = variable.get("valueFrom", {})
            if reference := source.get("configMapKeyRef"):
                path = f"{CORE}/configmaps/{reference['name']}"
                if reference.get("optional") and self.plane.request("GET", path)[0] == 404:
                    continue
                value = self.plane.get(path)["data"][reference["key"]]
            elif source:
                value = {"metadata.name": self.name}[source["fieldRef"]["fieldPath"]]
            else:
                value = expand(variable.get("value", ""))
            environment[variable["name"]] = value
        security = self.pod["spec"]["securityContext"]
        volumes = {volume["name"]: self.prepare(volume, security["fsGroup"])
                   for volume in self.pod["spec"].get("volumes", [])}
        mounts = [(str(volumes[it["name"]]), it["mountPath"], it.get("readOnly", False))
                  for it in self.spec.get("volumeMounts", [])]
        command = [expand(word) for word in self.spec["command"] + self.spec["args"]]
        groups = [security["runAsGroup"], security["fsGroup"]]
        return Container(command, environment, mounts, security["runAsUser"], groups)

    def prepare(self, volume: Object, group: int) -> Path:
        """Returns the volume's directory, which belongs to root and to `group`."""
        if claim := volume.get("persistentVolumeClaim"):
            directory = self.kubelet.claim_directory(claim["claimName"])
        else:
            directory = self.kubelet.sandbox.directory / f"{volume['name']}-{self.address}"
            directory.mkdir()
        os.chown(directory, 0, group)
        directory.chmod(0o2775)
        if secret := volume.get("secret"):
            data = self.plane.get(f"{CORE}/secrets/{secret['secretName']}")["data"]
            for item in secret.get("items", [{"key": key, "path": key} for key in data]):
                (directory / item["path"]).write_bytes(base64.b64decode(data[item["key"]]))
                (directory / item["path"]).chmod(secret["defaultMode"])
        return directory
