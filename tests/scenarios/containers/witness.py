"""Runs two members with a witness, a read replica and client certificates. Then restores their
snapshot, with a peer certificate that the operator has issued."""

import shutil
import ssl
import sys
from pathlib import Path

from control_plane import CORE, NAMESPACE, Object, run, wait
from network import isolate
from release import Release, is_ready
from writer import Writer

VALUES: Object = {
    "replicaCount": 2,
    "witness": {"deploy": True},
    "readReplicas": {"count": 1},
    "tls": {"client": {"source": "generated", "requireCertificate": True}},
}


def connect(release: Release, directory: Path) -> Writer:
    tls = ssl.create_default_context(cadata=release.secret("quoin-client-tls", "ca.crt"))
    pair = [release.secret("quoin-client-tls", key) for key in ["tls.crt", "tls.key"]]
    (directory / "client.pem").write_text("".join(pair))
    tls.load_cert_chain(directory / "client.pem")
    password = release.secret("quoin-auth", "password")
    release.ctl_flags = [f"--user=root:{password}", "--cert=/etc/quoin/server/tls.crt",
                         "--key=/etc/quoin/server/tls.key"]
    return Writer(release.hosts, tls, password)


def lose_a_member(release: Release, writer: Writer) -> None:
    wait("the witness", lambda: all(
        "quoin_witness_ready 1" in release.metrics(host) for host in release.hosts()))
    release.cordon(True)
    release.plane.call("DELETE", f"{CORE}/pods/quoin-0")
    wait("quoin-0 down", lambda: release.is_unscheduled("quoin-0"))
    writer.check(wait("a member", release.hosts))
    release.cordon(False)
    release.check("one of two members down", 2, writer)


def upgrade_image(release: Release, writer: Writer) -> None:
    """The witness must stay up while the members restart, and is replaced afterward."""
    path = f"{CORE}/pods/quoin-witness-0"
    before = release.plane.get(path)["metadata"]["uid"]
    release.upgrade(image={"repository": "registry.example.com/quoin", "tag": "next"})
    release.check("rolling upgrade", 2, writer)
    assert release.plane.get(path)["metadata"]["uid"] == before
    release.plane.call("DELETE", path)
    wait("the new witness", lambda: any(
        it["metadata"]["name"] == "quoin-witness-0" and is_ready(it)
        and it["spec"]["containers"][0]["image"].endswith(":next") for it in release.pods()))
    release.check("replace the witness", 2, writer)


def issue_peer_certificate(release: Release) -> None:
    """It names only the pods, so members verify each other by reverse lookups."""
    files = {name: release.cluster.directory / name
             for name in ["ca.crt", "ca.key", "tls.crt", "tls.key"]}
    request = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256",
               "-nodes"]
    run(*request, "-subj", "/CN=ca", "-keyout", files["ca.key"], "-out", files["ca.crt"])
    run(*request, "-subj", "/CN=peer", "-keyout", files["tls.key"], "-out", files["tls.crt"],
        "-CA", files["ca.crt"], "-CAkey", files["ca.key"], "-addext", "basicConstraints=CA:FALSE",
        "-addext", f"subjectAltName=DNS:*.quoin-headless.{NAMESPACE}.svc.cluster.local")
    del files["ca.key"]
    release.create_secret("own", {name: path.read_text() for name, path in files.items()})


def restart_beside_ready_peers(release: Release, writer: Writer) -> None:
    """A ready pod has a PTR record for each Service, of which the certificate matches one."""
    release.plane.call("DELETE", f"{CORE}/pods/quoin-2")
    release.check("restart with reverse lookups", 3, writer)
    # A rejection without a lookup error means that DNS knew the address.
    lines = release.log("quoin-2").splitlines()
    rejections = [it for it in lines if "does not match any of DNSNames" in it]
    assert all("lookup" in line for line in rejections), rejections


def restore_snapshot(release: Release, writer: Writer) -> None:
    writer.pause()
    code, output = release.etcdctl("quoin-1", "snapshot", "save", "/var/lib/etcd/a.db")
    assert code == 0, output
    release.create_claim("snapshots")
    copy = release.claim_directory("snapshots") / "a.db"
    shutil.copyfile(release.claim_directory("data-quoin-1") / "a.db", copy)
    release.uninstall()
    release.delete_claims()
    writer.resume()
    issue_peer_certificate(release)
    peer = {"source": "existingSecret", "existingSecret": "own"}
    release.install(restore={"snapshot": "/mnt/restore/a.db", "existingClaim": "snapshots"},
                    auth={"existingSecret": "quoin-auth"}, tls=VALUES["tls"] | {"peer": peer},
                    replicaCount=3, witness={}, readReplicas={})
    release.check("restore a snapshot", 3, writer)


def main(directory: Path) -> None:
    release = Release(directory, VALUES, nodes=2)
    # The witness needs a node without members. Only its claim fits this volume.
    other = release.cluster.hosts[1]
    release.cluster.join(other, is_control_plane=False)
    release.add_volume(other, "witness", "1Gi")

    release.install()
    writer = connect(release, directory)
    release.check("install", 2, writer)
    writer.check(wait("the replica", lambda: release.hosts("quoin-replica")))
    lose_a_member(release, writer)
    upgrade_image(release, writer)
    restore_snapshot(release, writer)
    restart_beside_ready_peers(release, writer)


if __name__ == "__main__":
    isolate()
    main(Path(sys.argv[1]))
