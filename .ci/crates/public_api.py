#!/usr/bin/env python3
"""Compares the public Rust API of the stable libraries with that of each commit in released.txt.

    .ci/crates/public_api.py [PACKAGE...]

Reports removed items, features and trait implementations, changed signatures, new required trait
items, new members of exhaustive types, and new types that are exhaustive. The comparison is
literal, so accepted.txt lists the findings that were reviewed. Needs the Git history.
"""

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

import tomllib
from rustdoc_api import Api, breaking_changes, new_exhaustive_types

HERE = Path(__file__).resolve().parent
ROOT = HERE.parent.parent
# A separate target directory, so that the JSON does not replace the output of `cargo doc`.
WORK = ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "crates"
PACKAGES = ["quoin-api", "quoin-client", "quoin-embed"]
INTERNAL_MODULES = {"quoin_api::rpc", "quoin_api::encodings"}


def main():
    if not set(sys.argv[1:]) <= set(PACKAGES):
        sys.exit(__doc__)
    # The other libraries re-export from quoin-api.
    packages = sorted({"quoin-api", *(sys.argv[1:] or PACKAGES)})

    trees = {commit: export(commit) for commit in read_list("released.txt")}
    current = describe(ROOT, packages)
    released = {commit: describe(tree, packages) for commit, tree in trees.items()}

    findings = new_exhaustive_types(released.values(), current)
    for commit, api in released.items():
        print(f"{commit}: compared {len(api.items)} items")
        findings += [f"{commit} {change}" for change in breaking_changes(api, current)]

    unexpected = sorted(set(findings) - set(read_list("accepted.txt")))
    if unexpected:
        sys.exit("\n".join(unexpected))


def read_list(name):
    lines = (HERE / name).read_text().splitlines()
    return [line for line in lines if line and not line.startswith("#")]


def export(commit):
    """Returns a directory with the files of a commit."""
    archive = subprocess.run(["git", "archive", commit], cwd=ROOT, capture_output=True, check=False)
    if archive.returncode != 0:
        sys.exit(f"cannot read {commit}; fetch the full history\n{archive.stderr.decode()}")

    tree = WORK / "released" / commit
    tree.mkdir(parents=True, exist_ok=True)
    subprocess.run(["tar", "-x", "-C", tree], input=archive.stdout, check=True)

    # A newer compiler finds more, and a denied lint would fail the build of the old code.
    manifest = tree / "Cargo.toml"
    manifest.write_text(manifest.read_text().replace('= "deny"', '= "warn"'))
    return tree


def describe(tree, packages):
    """Returns the API of those of the packages that exist in a tree."""
    directories = {}
    features = []
    for path in sorted(tree.glob("crates/**/Cargo.toml")):
        manifest = tomllib.loads(path.read_text())
        name = manifest["package"]["name"]
        if name in packages:
            directories[name] = path.parent
            features += [f"{name}/{feature}" for feature in manifest.get("features", {})]

    api = Api(document(directories), INTERNAL_MODULES)
    api.items.update(dict.fromkeys(features, "feature"))
    return api


def document(directories):
    """Returns rustdoc's JSON by crate name.

    The packages are built as dependencies of an empty project with the current lock file, so that
    all commits share the builds of third-party crates.
    """
    project = WORK / "project"
    (project / "src").mkdir(parents=True, exist_ok=True)
    (project / "src/lib.rs").touch()
    shutil.copy(ROOT / "Cargo.lock", project)
    manifest = '[workspace]\n[package]\nname = "project"\nedition = "2024"\n[dependencies]\n'
    for name, directory in directories.items():
        features = ["grpc"] if name == "quoin-api" else []
        manifest += f"{name} = {{ path = '{directory}', features = {features} }}\n"
    (project / "Cargo.toml").write_text(manifest)

    shutil.rmtree(WORK / "doc", ignore_errors=True)
    command = [os.environ.get("CARGO", "cargo"), "doc", "--quiet", "--no-deps"]
    command += [f"--manifest-path={project}/Cargo.toml", f"--target-dir={WORK}"]
    command += [f"--package={name}" for name in directories]
    environment = {**os.environ, "RUSTDOC": str(HERE / "rustdoc-json")}
    subprocess.run(command, cwd=ROOT, env=environment, check=True)

    crates = [name.replace("-", "_") for name in directories]
    return {name: json.loads((WORK / f"doc/{name}.json").read_text()) for name in crates}


if __name__ == "__main__":
    main()
