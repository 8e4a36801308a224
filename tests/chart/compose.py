"""Runs the services of the Compose files, as `docker-compose config` resolves them."""

import dataclasses
import json
import os
import shutil
import sys
from pathlib import Path

from control_plane import CHECKOUT, Object, run, wait
from sandbox import Container, Sandbox, isolate
from writer import Writer


class Service:
    def __init__(self, sandbox: Sandbox, name: str, spec: Object) -> None:
        self.sandbox, self.name, self.spec = sandbox, name, spec
        self.address = sandbox.add_network()
        [volume] = spec["volumes"]
        self.volume = sandbox.directory / volume["source"]
        mounts = [(str(self.volume), volume["target"], False)]
        self.container = Container(spec["command"], spec.get("environment", {}), mounts, 0, [0])
        self.start()

    def start(self) -> None:
        self.volume.mkdir(exist_ok=True)
        log = self.sandbox.directory / f"{self.name}.log"
        self.process = self.sandbox.start(self.address, self.container, log)

    def stop(self) -> None:
        self.process.terminate()
        self.process.wait(30)

    def is_healthy(self) -> bool:
        kind, *command = self.spec["healthcheck"]["test"]
        assert kind == "CMD" and self.process.poll() is None, self.name
        check = dataclasses.replace(self.container, command=command)
        return self.sandbox.execute(self.address, check)[0] == 0


def check_file(sandbox: Sandbox, name: str, count: int) -> None:
    path = CHECKOUT / "contrib/compose" / name
    specs = json.loads(run("docker-compose", "--file", path, "config", "--format=json"))["services"]
    services = [Service(sandbox, name, spec) for name, spec in specs.items()]
    assert len(services) == count
    sandbox.publish({service.name: service.address for service in services})
    writer = Writer(lambda: list(specs))

    def check() -> None:
        wait(name, lambda: all(service.is_healthy() for service in services))
        writer.check(list(specs))

    check()
    services[0].stop()
    if count > 1:
        shutil.rmtree(services[0].volume)
    services[0].start()
    check()
    writer.pause()
    for service in services:
        service.stop()


def main(directory: Path) -> None:
    os.environ["QUOIN_IMAGE"] = "registry.example.com/quoin:1.0.0"
    sandbox = Sandbox(directory)
    check_file(sandbox, "one.yaml", 1)
    check_file(sandbox, "three.yaml", 3)


if __name__ == "__main__":
    isolate()
    main(Path(sys.argv[1]))
