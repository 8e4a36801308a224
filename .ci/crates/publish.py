#!/usr/bin/env python3
"""Publishes the crates of the current workspace in dependency order.

Waits while the registry limits the rate. Skips the versions that it already has, so running the
command again resumes an interrupted release.
"""

import argparse
import graphlib
import json
import os
import subprocess
import sys
import time

# crates.io accepts one new crate every ten minutes, and one new version every minute.
WAIT_S = 61
ATTEMPTS_MAX = 30


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("owner", help="your login at the registry")
    parser.add_argument("--registry", default="crates-io", help="its name in Cargo's configuration")
    arguments = parser.parse_args()
    publish_all(arguments.owner, arguments.registry, time.sleep)


def publish_all(owner, registry, sleep):
    names = dependency_order(json.loads(output("metadata", "--no-deps", "--format-version=1")))

    # An upload is permanent, so every package must build before the first one.
    print(f"building {len(names)} packages", flush=True)
    packages = [f"--package={name}" for name in names]
    output("package", "--locked", "--registry", registry, *packages)

    for name in names:
        print(f"{name}: {publish(name, owner, registry, sleep)}", flush=True)


def dependency_order(metadata):
    """Returns the packages that may be published, each after its dependencies."""
    packages = {it["name"]: it for it in metadata["packages"] if it["publish"] != []}
    graph = {}
    for name, package in packages.items():
        # Cargo leaves out the dev-dependencies that have no version.
        kept = [it for it in package["dependencies"] if it["kind"] != "dev" or it["req"] != "*"]
        graph[name] = [it["name"] for it in kept if "path" in it]
        for dependency in graph[name]:
            if dependency not in packages:
                sys.exit(f"{name} depends on {dependency}, which has `publish = false`")
    return list(graphlib.TopologicalSorter(graph).static_order())


def publish(name, owner, registry, sleep):
    for _ in range(ATTEMPTS_MAX):
        result = cargo("publish", "--locked", "--no-verify", "--registry", registry, "-p", name)
        if result.returncode == 0:
            return "published"
        if "already exists on" in result.stderr or "is already uploaded" in result.stderr:
            require_owner(name, owner, registry)
            return "already published"
        if "status 429" not in result.stderr and "got 429" not in result.stderr:
            sys.exit(
                f"{result.stderr}cannot publish {name}; fix that and run this command again. "
                "It skips uploaded crates, so a change to the sources needs a new version"
            )

        print(f"{name}: rate limited, waiting {WAIT_S} s", flush=True)
        sleep(WAIT_S)
    sys.exit(f"{result.stderr}{name} is still rate limited; run this command again later")


def require_owner(name, owner, registry):
    """Stops before the remaining crates come to depend on someone else's code."""
    owners = output("owner", "--list", "--registry", registry, name).splitlines()
    if owner not in [line.partition(" ")[0] for line in owners]:
        sys.exit(f"{name} exists in the registry, but {owner} does not own it")


def output(*arguments):
    result = cargo(*arguments)
    if result.returncode != 0:
        sys.exit(result.stderr)
    return result.stdout


def cargo(*arguments):
    command = [os.environ.get("CARGO", "cargo"), *arguments]
    return subprocess.run(command, capture_output=True, text=True, check=False)


if __name__ == "__main__":
    main()
