"""Loads the released images into Docker, and runs them as people run etcd's, also with Compose."""

import re
import sys
import time
from pathlib import Path

from control_plane import CHECKOUT, wait
from host import Host
from images import released
from network import isolate
from writer import Writer

LISTEN = "--listen-client-urls=http://0.0.0.0:2379"


class Docker:
    def __init__(self, directory: Path) -> None:
        self.host = Host(directory, 1)
        # Lowering an OOM score needs CAP_SYS_RESOURCE.
        self.host.spawn("dockerd", "dockerd", "--oom-score-adjust=0",
                        "--exec-opt=native.cgroupdriver=cgroupfs")
        wait("Docker", lambda: self.host.succeeds("docker", "info"))
        self.image = self.load()

    def __call__(self, *args: str | Path) -> str:
        return self.host.run("docker", *args).strip()

    def load(self, suffix: str = "") -> str:
        archive, tags = released(suffix)
        name = f"localhost/quoin:{tags[0]}"
        assert f"Loaded image: {name}" in self("load", "--input", archive).splitlines()
        return name

    def start(self, name: str, options: list[str], *command: str) -> None:
        self("run", "--pull=never", "--detach", f"--name={name}", *options, self.image, *command)

    def run(self, options: list[str], *command: str) -> tuple[int, str]:
        return self.host.execute("docker", "run", "--pull=never", "--rm", *options, self.image,
                                 *command)

    def etcdctl(self, name: str, *args: str) -> str:
        wait(name, lambda: self.host.succeeds("docker", "exec", name, "etcdctl", "endpoint", "health"))
        return self("exec", name, "etcdctl", *args)

    def put(self, name: str) -> None:
        assert self.etcdctl(name, "put", "key", "value") == "OK"

    def check(self, name: str) -> None:
        assert self.etcdctl(name, "get", "key") == "key\nvalue"

    def stop(self, name: str) -> None:
        """The server must exit by itself, before Docker kills it."""
        self("stop", "--time=120", name)
        assert self("wait", name) == "0", self.host.execute("docker", "logs", name)[1]


def documented_command(docker: Docker) -> None:
    """The command in etcd's guide for containers, and the accidents of a container."""
    address = docker.host.address
    options = ["--publish=2379:2379", "--publish=2380:2380", "--volume=data:/etcd-data"]
    command = ["/usr/local/bin/etcd", "--data-dir=/etcd-data", "--name=node1", LISTEN,
               f"--advertise-client-urls=http://{address}:2379",
               "--listen-peer-urls=http://0.0.0.0:2380",
               f"--initial-advertise-peer-urls=http://{address}:2380",
               f"--initial-cluster=node1=http://{address}:2380"]
    docker.start("etcd", options, *command)
    docker.put("etcd")
    writer = Writer(lambda: [address])
    writer.check([address])

    docker.stop("etcd")
    docker("start", "etcd")
    writer.check([address])

    docker("rm", "--force", "etcd")
    docker.start("etcd", options, *command)
    writer.check([address])

    code, output = docker.run(options[2:], "etcd", "--data-dir=/etcd-data", "--name=node1")
    assert code != 0 and "in use by another process" in output, output
    writer.check([address])
    writer.pause()

    docker.etcdctl("etcd", "snapshot", "save", "/etcd-data/backup.db")
    docker("kill", "--signal=INT", "etcd")
    assert docker("wait", "etcd") == "0"


def restore_into_a_volume(docker: Docker) -> None:
    volumes = ["--volume=restored:/etcd-data", "--volume=data:/old:ro"]
    code, output = docker.run(volumes, "etcdutl", "snapshot", "restore", "/old/backup.db",
                              "--data-dir=/etcd-data")
    assert code == 0, output
    docker.start("restored", volumes, "etcd", "--data-dir=/etcd-data")
    docker.check("restored")
    docker.stop("restored")


def default_command(docker: Docker) -> None:
    hardened = ["--user=1000660000:0", "--read-only", "--cap-drop=ALL", "--memory=64m",
                "--security-opt=no-new-privileges", "--pids-limit=32", "--ulimit=nofile=1024:1024",
                "--volume=hardened:/var/lib/etcd"]
    small_disk = ["--tmpfs=/var/lib/etcd:size=256m"]
    for name, options in [("root", []), ("user", ["--user=1001"]), ("hardened", hardened),
                          ("small", small_disk)]:
        docker.start(name, options)
        docker.put(name)
        docker.etcdctl(name, "snapshot", "save", "backup.db")
        docker("exec", name, "etcdutl", "snapshot", "status", "backup.db")
        docker.stop(name)


def stop_without_a_quorum(docker: Docker) -> None:
    """The other member's name does not resolve."""
    docker.start("alone", [], "etcd", "--name=a", "--initial-advertise-peer-urls=http://127.0.0.1:2380",
                 "--initial-cluster=a=http://127.0.0.1:2380,b=http://b.example.com:2380")
    wait("an election", lambda: "election" in docker.host.execute("docker", "logs", "alone")[1])
    docker.stop("alone")


def bitnami_variables(docker: Docker) -> None:
    docker("network", "create", "app")
    docker.start("bitnami", ["--network=app", "--env=ETCD_ROOT_PASSWORD=hunter2",
                             "--env=ETCD_ADVERTISE_CLIENT_URLS=http://bitnami:2379",
                             "--env=ETCD_LISTEN_CLIENT_URLS=http://0.0.0.0:2379"])
    put = ["etcdctl", "--endpoints=bitnami:2379", "put", "key", "value"]
    wait("a login", lambda: docker.run(["--network=app"], *put, "--user=root:hunter2")[0] == 0)
    assert "user name is empty" in docker.run(["--network=app"], *put)[1]
    assert "hunter2" not in docker.host.execute("docker", "logs", "bitnami")[1]
    docker.stop("bitnami")

    code, log = docker.run(["--volume=/bitnami/etcd"], "etcd")
    assert code == 1 and "--data-dir=/bitnami/etcd/data" in log, log


def shell_image(docker: Docker) -> None:
    script = "etcdctl version | grep ^etcdctl | awk '{ print $1 }'"
    assert docker("run", "--pull=never", "--rm", docker.load("-shell"), "bash", "-c", script) == "etcdctl"


def compose(docker: Docker, file: str, services: list[str]) -> None:
    """Follows docs/guides/compose.md."""
    docker.host.environment["QUOIN_IMAGE"] = docker.image

    def run(*args: str) -> str:
        return docker.host.run("docker-compose", "--file", CHECKOUT / "contrib/compose" / file, *args)

    def start() -> None:
        run("up", "--wait", "--pull=never")
        wait("the voters", lambda: len(services) == len(
            re.findall("started, .*, false", run("exec", services[0], "etcdctl", "member", "list"))))

    def check() -> None:
        start()
        for service in services:
            assert run("exec", service, "etcdctl", "get", "key") == "key\nvalue\n"

    start()
    run("exec", services[0], "etcdctl", "put", "key", "value")
    for accident in ["down", "kill"]:
        run(accident)
        check()
    for service in services[1:]:
        run("rm", "--stop", "--force", service)
        docker("volume", "rm", f"quoin-three_{service}")
        check()

    run("stop")
    assert run("ps", "--all", "--format={{.ExitCode}}").split() == ["0"] * len(services)
    run("down", "--volumes")


def compose_files(docker: Docker) -> None:
    compose(docker, "one.yaml", ["etcd"])
    compose(docker, "three.yaml", ["etcd1", "etcd2", "etcd3"])


def main(directory: Path) -> None:
    docker = Docker(directory)
    for scenario in [documented_command, restore_into_a_volume, default_command,
                     stop_without_a_quorum, bitnami_variables, shell_image, compose_files]:
        scenario(docker)
        print(f"{time.strftime('%T')} {scenario.__name__}", flush=True)


if __name__ == "__main__":
    isolate()
    main(Path(sys.argv[1]))
