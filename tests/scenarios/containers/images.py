"""The image under test, and images of other programs, so that no test needs a registry."""

import hashlib
import io
import json
import os
import re
import subprocess
import tarfile
from pathlib import Path

# conda-forge's Go programs need the loader, although ldd calls them static.
LOADER = "/lib64/ld-linux-x86-64.so.2"
BUSYBOX = Path(os.environ["QUOIN_DEBIAN_ROOT"]) / "usr/bin/busybox"


def released(suffix: str = "") -> tuple[Path, list[str]]:
    """Returns the archive of a variant of the released image, and its tags."""
    release = Path(os.environ["QUOIN_RELEASE"])
    rows = [line.split() for line in (release / "image-tags.txt").read_text().splitlines()]
    archive = rows[0][0].replace(".oci.tar", f"{suffix}.oci.tar")
    return release / archive, [tag for name, tag in rows if name == archive]


def write_image(archive: Path, name: str, programs: dict[str, Path], entrypoint: str = "") -> None:
    """Writes an image in the format of `docker save`. `programs` maps paths in it to files."""
    layer = build_layer(programs)
    config = {
        "os": "linux", "architecture": "amd64",
        "config": {"Env": ["PATH=/usr/local/bin:/bin"], "Entrypoint": entrypoint.split()},
        "rootfs": {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(layer).hexdigest()}"]},
    }
    manifest = [{"Config": "config.json", "RepoTags": [name], "Layers": ["layer.tar"]}]

    with tarfile.open(archive, "w") as image:
        add(image, "layer.tar", layer)
        add(image, "config.json", json.dumps(config).encode())
        add(image, "manifest.json", json.dumps(manifest).encode())


def build_layer(programs: dict[str, Path]) -> bytes:
    files = programs | {LOADER: Path(LOADER)}
    for program in programs.values():
        linked = subprocess.run(["ldd", program], capture_output=True, text=True).stdout
        for library in map(Path, re.findall(r"=> (/\S+)", linked)):
            files[f"/lib/x86_64-linux-gnu/{library.name}"] = library

    data = io.BytesIO()
    with tarfile.open(fileobj=data, mode="w") as layer:
        for path, source in files.items():
            add(layer, path.lstrip("/"), source.read_bytes())
    return data.getvalue()


def add(archive: tarfile.TarFile, path: str, data: bytes) -> None:
    entry = tarfile.TarInfo(path)
    entry.size = len(data)
    entry.mode = 0o755
    archive.addfile(entry, io.BytesIO(data))
