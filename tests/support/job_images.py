"""Builds small images from this machine's programs, and archives of them."""

import gzip
import hashlib
import json
import re
import subprocess
import tarfile
from collections.abc import Iterable, Mapping, Sequence
from io import BytesIO
from pathlib import Path

from coterie.features.images.archives import ARCHITECTURES
from coterie.system.machine import get_architecture
from support.tools import require_tool

ENV = {"PATH": "/opt/tools:/usr/bin:/bin", "FLAVOR": "image"}
Entry = tuple[str, str | bytes, Mapping[str, object]]


def file(name: str, content: str | bytes = "", **attributes: object) -> Entry:
    return name, content, attributes


def link(name: str, target: str, kind: bytes = tarfile.SYMTYPE) -> Entry:
    return file(name, type=kind, linkname=target)


def build_layer(*entries: Entry, programs: Iterable[str] = (), libraries_of: Iterable[str] = ()) -> bytes:
    """Return a tar file with the entries, `programs` in /usr/bin, and the libraries of those and of `libraries_of`."""
    paths, archive = {name: require_tool(name) for name in programs}, BytesIO()
    listing = (
        subprocess.run(
            ["ldd", *paths.values(), *map(require_tool, libraries_of)], capture_output=True, text=True
        ).stdout
        if paths
        else ""
    )
    with tarfile.open(fileobj=archive, mode="w", dereference=True) as tar:
        for name, content, attributes in entries:
            entry, data = tarfile.TarInfo(name), content.encode() if isinstance(content, str) else content
            for attribute, value in {"size": len(data), **attributes}.items():
                setattr(entry, attribute, value)
            tar.addfile(entry, BytesIO(data))
        for name, path in paths.items():
            tar.add(path, f"usr/bin/{name}")
        for library in sorted(set(re.findall(r"(/\S+) \(0x", listing))):
            tar.add(library)
    return archive.getvalue()


def build_system(version: str = "1", programs: Sequence[str] = (), libraries_of: Sequence[str] = ()) -> bytes:
    """Return a layer with BusyBox, and a program `tool` that prints `version`."""
    applets = set(subprocess.check_output([require_tool("busybox"), "--list"], text=True).split())
    return build_layer(
        *(link(f"bin/{name}", "/usr/bin/busybox") for name in sorted(applets - {"busybox"})),
        file("opt/tools/tool", f"#!/bin/sh\necho tool {version}\n", mode=0o755),
        file("etc/passwd", "root:x:0:0::/root:/bin/sh\nserver:x:70:70::/srv:/bin/sh\n"),
        file("srv", type=tarfile.DIRTYPE, mode=0o755, uid=70, gid=70),
        link("var/run", "/run"),
        programs=("busybox", *programs),
        libraries_of=libraries_of,
    )


def compute_digest(data: bytes) -> str:
    return f"sha256:{hashlib.sha256(data).hexdigest()}"


def build_config(layers: Sequence[bytes], architecture: str = "") -> bytes:
    config = {
        "os": "linux",
        "architecture": ARCHITECTURES[architecture or get_architecture()],
        "rootfs": {"type": "layers", "diff_ids": list(map(compute_digest, layers))},
        "config": {"Env": [f"{name}={value}" for name, value in ENV.items()]},
    }
    return json.dumps(config).encode()


def write_docker_archive(path: Path, layers: Sequence[bytes]) -> str:
    """Write what `docker save` would, and return the image's digest."""
    names, config = [f"{number}/layer.tar" for number in range(len(layers))], build_config(layers)
    manifest = json.dumps([{"Config": "config.json", "Layers": names}])
    path.write_bytes(
        build_layer(file("manifest.json", manifest), file("config.json", config), *map(file, names, layers))
    )
    return compute_digest(config)


def write_oci_archive(path: Path, images: Mapping[str, Sequence[bytes]]) -> None:
    """Write an index with an image for each architecture."""
    entries = list[Entry]()

    def add(content: bytes | object) -> dict[str, str]:
        data = content if isinstance(content, bytes) else json.dumps(content).encode()
        entries.append(file(f"blobs/{compute_digest(data).replace(':', '/')}", data))
        return {"digest": compute_digest(data)}

    manifests = [
        add({"config": add(build_config(layers, name)), "layers": [add(gzip.compress(layer)) for layer in layers]})
        for name, layers in images.items()
    ]
    index = json.dumps({"manifests": [add({"manifests": [*manifests, {"digest": compute_digest(b"not saved")}]})]})
    path.write_bytes(build_layer(file("index.json", index), *entries))
