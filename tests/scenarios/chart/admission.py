"""Lints and installs the chart, and submits its pods to the restricted pod security level."""

import base64
import contextlib
import json
import re
import sys
from pathlib import Path

from control_plane import APPS, CHART, CHECKOUT, CORE, NAMESPACE, ControlPlane, Object, wait

CUSTOM_KINDS = {
    "cert-manager.io": ["Issuer", "Certificate"],
    "monitoring.coreos.com": ["ServiceMonitor", "PrometheusRule"],
}
EVERYTHING: Object = {
    "replicaCount": 2,
    "auth": {"existingSecret": "root"},
    "tls": {"peer": {"source": "certManager"},
            "client": {"source": "certManager", "requireCertificate": True}},
    "backup": {"to": "file:///mnt/backup/a", "existingClaim": "backups", "keySecret": "key"},
    "restore": {"from": "file:///mnt/restore/a", "existingClaim": "backups", "keySecret": "key",
                "at": 1000000123},
    "readReplicas": {"count": 1},
    "witness": {"deploy": True},
    "monitoring": {"serviceMonitor": True, "alerts": True, "dashboard": True},
    "podLabels": {"team": "a"},
    "extraEnv": [{"name": "AWS_REGION", "value": "none"}],
}
INVALID: list[tuple[str, Object]] = [
    ("replicas", {"replicas": 3}),
    ("as many pods", {"voters": 5}),
    ("backup.existingClaim", {"backup": {"to": "file:///tmp/backup"}}),
    ("--force-new-cluster", {"extraArgs": ["--force-new-cluster"]}),
    ("--initial-cluster-token", {"extraEnv": [{"name": "ETCD_INITIAL_CLUSTER_TOKEN"}]}),
    ("keeps the users", {"restore": {"snapshot": "/mnt/restore/a.db"}}),
    ("restore has no source", {"restore": {"existingClaim": "backups"}}),
    ("restore has no source", {"restore": {"at": 5}}),
    ("do not apply to a snapshot", {"restore": {"snapshot": "/mnt/restore/a.db", "at": 5}}),
]
INVALID_UPGRADES: list[tuple[str, Object]] = [
    ("cannot change the password", {"auth": {"rootPassword": "another"}}),
    ("tls.peer.source cannot change", {"tls": {"peer": {"source": "none"}}}),
    ("two steps", {"replicaCount": 1}),
    ("two steps", {"replicaCount": 5}),
    ("set fullnameOverride=quoin,", {"fullnameOverride": "other"}),
]
EVICTIONS: list[tuple[int, Object]] = [
    (1, {"replicaCount": 1}),
    (0, {"replicaCount": 2}),
    (1, {"replicaCount": 2, "witness": {"url": "s3://bucket/witness"}}),
]


def define_custom_kinds(plane: ControlPlane) -> None:
    """The definitions accept any fields, so the operators' own schemas are not checked."""
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    version = {"name": "v1", "served": True, "storage": True, "schema": schema}
    for group, kinds in CUSTOM_KINDS.items():
        for kind in kinds:
            plural = f"{kind.lower()}s"
            plane.create("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", {
                "metadata": {"name": f"{plural}.{group}"},
                "spec": {"group": group, "scope": "Namespaced", "versions": [version],
                         "names": {"kind": kind, "plural": plural}},
            })
            path = f"/apis/{group}/v1/{plural}"
            wait(kind, lambda path=path: plane.request("GET", path)[0] == 200)


def pod_of(workload: Object) -> Object:
    """Returns the pod that the workload's controller would create."""
    pod = json.loads(json.dumps(workload["spec"]["template"]))
    pod["metadata"]["name"] = workload["metadata"]["name"]
    for claim in workload["spec"].get("volumeClaimTemplates", []):
        name = claim["metadata"]["name"]
        pod["spec"]["volumes"].append({"name": name, "persistentVolumeClaim": {"claimName": name}})
    return pod


def submit_pod(plane: ControlPlane, workload: Object) -> tuple[int, bytes]:
    """Submits the workload's pod for admission, but does not store it."""
    return plane.request("POST", f"{CORE}/pods?dryRun=All&fieldValidation=Strict", pod_of(workload))


def add_ready_pod(plane: ControlPlane, statefulset: str, ordinal: int) -> None:
    pod, name = pod_of(plane.get(f"{APPS}/statefulsets/{statefulset}")), f"{statefulset}-{ordinal}"
    pod["metadata"]["name"] = name
    plane.create(f"{CORE}/pods", pod)
    status = {"conditions": [{"type": "Ready", "status": "True"}]}
    plane.call("PATCH", f"{CORE}/pods/{name}/status", {"status": status})


def check_pods(plane: ControlPlane, package: Path) -> None:
    # Without a node, the restore job never completes.
    plane.helm_rejects("pre-install", "install", "hook", package, "--timeout=1s", values=EVERYTHING)
    plane.helm("install", "all", package, "--no-hooks", values=EVERYTHING)
    job = plane.get(f"/apis/batch/v1/namespaces/{NAMESPACE}/jobs/hook-quoin-restore")
    assert "--at=1000000123" in job["spec"]["template"]["spec"]["containers"][0]["args"], job
    workloads = [*plane.get(f"{APPS}/statefulsets")["items"], job]
    assert len(workloads) == 5, [workload["metadata"]["name"] for workload in workloads]
    for workload in workloads:
        status, response = submit_pod(plane, workload)
        assert status == 201, response
    del job["spec"]["template"]["spec"]["containers"][0]["securityContext"]
    status, response = submit_pod(plane, job)
    assert status == 403 and b"violates PodSecurity" in response, response

    assert plane.get(f"{CORE}/configmaps/all-quoin")["data"]["clusterState"] == "existing"
    plane.helm("uninstall", "hook")
    plane.helm_rejects("may hold newer data", "install", "hook", package, values=EVERYTHING)
    plane.helm_rejects("hook-quoin-auth is missing", "install", "hook", package, values={})
    values = {"auth": {"rootPassword": "old"}}
    assert "data-hook-quoin-0" in plane.helm("install", "hook", package, values=values)
    assert plane.get(f"{CORE}/configmaps/hook-quoin")["data"]["clusterState"] == "existing"


def check_monitoring(plane: ControlPlane) -> None:
    source = CHECKOUT / "contrib/monitoring"
    dashboard = plane.get(f"{CORE}/configmaps/all-quoin-dashboard")["data"]["quoin.json"]
    assert dashboard == (source / "dashboard.json").read_text()
    rules = plane.get("/apis/monitoring.coreos.com/v1/prometheusrules")["items"][0]["spec"]
    count = sum(len(group["rules"]) for group in rules["groups"])
    assert count == (source / "alerts.yml").read_text().count("- alert:"), rules


def check_job_names(plane: ControlPlane) -> None:
    """etcd's standard alerts and dashboard select the jobs that contain "etcd"."""
    values = {"monitoring": {"serviceMonitor": True}}
    for release, job in [("quoin", "store/quoin/etcd"), ("etcd", "store/etcd-quoin")]:
        manifest = plane.helm("template", release, CHART, values=values)
        assert re.findall(r"targetLabel: job\s+replacement: (.*)", manifest) == [job], manifest


def check_shared_ca_warnings(plane: ControlPlane) -> None:
    issued = {"source": "certManager", "requireCertificate": True}
    shared = issued | {"issuerRef": {"name": "company", "kind": "ClusterIssuer"}}
    existing = {"source": "existingSecret", "existingSecret": "company"}
    cases = [
        ({"client": shared}, ["CN=root"]),
        ({"client": issued | existing}, ["CN=root"]),
        ({"peer": existing}, ["can join"]),
        ({"client": issued}, []),
        ({"client": shared | {"requireCertificate": False}}, []),
    ]
    for tls, expected in cases:
        output = plane.helm("install", "ca", CHART, "--dry-run=server", values={"tls": tls})
        notes = output.split("NOTES:")[1]
        assert re.findall("CN=root|can join", notes) == expected, notes


def check_rendered_secrets(plane: ControlPlane) -> None:
    """Applies the output of `helm template` repeatedly, as Argo CD does."""
    def apply(values: Object) -> tuple[int, str]:
        manifest = plane.helm("template", "argo", CHART, values=values)
        return plane.execute("kubectl", "apply", "--filename=-", stdin=manifest)

    def secrets() -> list[Object]:
        path = f"{CORE}/secrets?labelSelector=app.kubernetes.io/instance=argo"
        return [secret["data"] for secret in plane.get(path)["items"]]

    generated = {"tls": {"client": {"source": "generated", "requireCertificate": True}}}
    code, output = apply(generated)
    assert code == 0, output
    before = secrets()
    code, output = apply(generated)
    assert code != 0 and output.count("field is immutable") == len(before) == 6, output

    # Helm can adopt the Secrets only if it keeps their type.
    plane.helm("install", "argo", CHART, "--no-hooks", "--take-ownership", "--force-conflicts",
               values=generated)

    tls = {side: {"source": "existingSecret", "existingSecret": f"argo-quoin-{role}-tls"}
           for side, role in [("peer", "peer"), ("client", "server")]}
    code, output = apply({"auth": {"existingSecret": "argo-quoin-auth"}, "tls": tls})
    assert code == 0, output
    assert secrets() == before
    assert "immutable" not in plane.get(f"{CORE}/secrets/quoin-peer-tls"), "Helm may reissue it"


def check_rendering_over_release(plane: ControlPlane) -> None:
    """A rendering replaces no Secret that Helm installed, and Helm can still reissue them."""
    def apply(values: Object, *flags: str) -> tuple[int, str]:
        manifest = plane.helm("template", "moved", CHART, values=values)
        return plane.execute("kubectl", "apply", "--filename=-", *flags, stdin=manifest)

    def secrets() -> dict[str, Object]:
        path = f"{CORE}/secrets?labelSelector=app.kubernetes.io/instance=moved"
        return {secret["metadata"]["name"]: secret["data"] for secret in plane.get(path)["items"]}

    generated = {"tls": {"client": {"source": "generated"}}}
    plane.helm("install", "moved", CHART, "--no-hooks", values=generated)
    before = secrets()
    for flags in [[], ["--server-side", "--force-conflicts"]]:
        code, output = apply(generated, *flags)
        assert code != 0 and output.count("field is immutable") == len(before) == 5, output
        assert secrets() == before

    # kubectl applied the other objects, and owns their fields.
    plane.helm("upgrade", "moved", CHART, "--no-hooks", "--force-conflicts",
               "--set=tls.client.extraNames={other}", values=generated)
    reissued = [name for name, data in secrets().items() if data != before[name]]
    assert reissued == ["moved-quoin-server-tls"], reissued

    # A given password is the same in each rendering, so it must still apply.
    password = base64.b64decode(before["moved-quoin-auth"]["password"]).decode()
    peer = {"source": "existingSecret", "existingSecret": "moved-quoin-peer-tls"}
    tls = {"peer": peer, "client": {"source": "none"}}
    code, output = apply({"auth": {"rootPassword": password}, "tls": tls})
    assert code == 0, output


def check_live_rendering(plane: ControlPlane) -> None:
    """With access to the cluster, only --no-hooks keeps the founding record out of a rendering."""
    template = ["template", "live", CHART, "--dry-run=server"]
    record = 'isFounded: "true"'
    assert record in plane.helm(*template, values={})
    assert record not in plane.helm(*template, "--no-hooks", values={})


def check_upgrades(plane: ControlPlane, package: Path) -> None:
    def secrets() -> list[Object]:
        names = ["auth", "peer-ca", "peer-tls"]
        return [plane.get(f"{CORE}/secrets/quoin-{name}")["data"] for name in names]

    def state_after_upgrade() -> str:
        plane.helm("upgrade", "quoin", package, "--no-hooks", values={})
        return plane.get(f"{CORE}/configmaps/quoin")["data"]["clusterState"]

    before = secrets()
    assert state_after_upgrade() == "new", "pods that never ran must still found a cluster"
    status = {"status": {"replicas": 3, "readyReplicas": 3}}
    plane.call("PATCH", f"{APPS}/statefulsets/quoin/status", status)
    assert state_after_upgrade() == "existing"
    assert secrets() == before
    assert plane.get(f"{APPS}/statefulsets/quoin")["metadata"]["generation"] == 1
    for reason, values in INVALID_UPGRADES:
        plane.helm_rejects(reason, "upgrade", "quoin", package, values=values)


def check_rollback(plane: ControlPlane, package: Path) -> None:
    """The first revision may found a cluster, so its notes must name the step that forbids it."""
    step = "upgrade quoin CHART --reuse-values"
    plane.helm("rollback", "quoin", "1")
    assert step in plane.helm("get", "notes", "quoin")
    assert step not in plane.helm("upgrade", "quoin", package, "--reuse-values")
    assert plane.get(f"{CORE}/configmaps/quoin")["data"]["clusterState"] == "existing"


def check_lost_password(plane: ControlPlane, package: Path) -> None:
    plane.call("DELETE", f"{CORE}/secrets/quoin-auth")
    plane.helm_rejects("quoin-auth is missing", "upgrade", "quoin", package, values={})


def check_unready_pods(plane: ControlPlane, package: Path) -> None:
    """The override, which applies once, also supplies the lost password."""
    for ordinal in [1, 2]:
        add_ready_pod(plane, "quoin", ordinal)
    code, error = plane.try_helm("upgrade", "quoin", package, values={})
    assert code != 0 and "not ready: quoin-0;" in error, error
    [override] = re.findall(r"repairRevision=\d+", error)
    plane.helm("upgrade", "quoin", package, "--set", override, "--set=auth.rootPassword=old",
               values={})
    plane.helm_rejects("not ready", "upgrade", "quoin", package, "--reuse-values", values={})


def check_witness(plane: ControlPlane, package: Path) -> None:
    witness = plane.get(f"{APPS}/statefulsets/all-quoin-witness")
    assert witness["spec"]["updateStrategy"] == {"type": "OnDelete"}
    for ordinal in [0, 1]:
        add_ready_pod(plane, "all-quoin", ordinal)
    upgrade = ["upgrade", "all", package]
    plane.helm_rejects("not ready: all-quoin-witness-0;", *upgrade, values=EVERYTHING)
    add_ready_pod(plane, "all-quoin-witness", 0)
    assert "delete pod all-quoin-witness-0" in plane.helm(*upgrade, values=EVERYTHING)


def check_disruption_budgets(plane: ControlPlane) -> None:
    for name in ["quoin", "all-quoin"]:
        budget = plane.get(f"/apis/policy/v1/namespaces/{NAMESPACE}/poddisruptionbudgets/{name}")
        assert budget["spec"]["maxUnavailable"] == 1, budget
    for count, values in EVICTIONS:
        assert f"maxUnavailable: {count}\n" in plane.helm("template", CHART, values=values), values


def check_pinned_variables(plane: ControlPlane) -> None:
    """Kubernetes prefers `env` to `envFrom`. A variable must not be set together with its flag."""
    common = {"ETCD_FORCE_NEW_CLUSTER": "false", "ETCD_CONFIG_FILE": "", "ETCD_WAL_DIR": ""}
    roles = {"all-quoin": common | {"ETCD_READ_REPLICA": "false"}, "all-quoin-replica": common}
    for name, pinned in roles.items():
        [container] = pod_of(plane.get(f"{APPS}/statefulsets/{name}"))["spec"]["containers"]
        variables = {it["name"]: it.get("value", "") for it in container["env"]}
        assert pinned.items() <= variables.items(), variables
        flags = {"ETCD_" + it[2:].split("=")[0].upper().replace("-", "_")
                 for it in container["args"]}
        assert flags.isdisjoint(variables), container


def main(directory: Path) -> None:
    with contextlib.ExitStack() as stack:
        plane = ControlPlane(directory, stack)
        define_custom_kinds(plane)
        for values in [{}, EVERYTHING]:
            plane.helm("lint", "--strict", CHART, values=values)
        assert "helm.sh/hook" not in plane.helm("template", CHART, values={})
        for reason, values in INVALID:
            plane.helm_rejects(reason, "template", CHART, values=values)
        plane.helm("package", CHART, "--destination", directory)
        [package] = directory.glob("quoin-*.tgz")
        # Without a node, the hook that waits for the founding never completes.
        plane.helm("install", "quoin", package, "--no-hooks", values={})
        check_pods(plane, package)
        check_monitoring(plane)
        check_job_names(plane)
        check_shared_ca_warnings(plane)
        check_disruption_budgets(plane)
        check_pinned_variables(plane)
        check_upgrades(plane, package)
        check_rollback(plane, package)
        check_lost_password(plane, package)
        check_unready_pods(plane, package)
        check_witness(plane, package)
        check_rendered_secrets(plane)
        check_rendering_over_release(plane)
        check_live_rendering(plane)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
