"""A real image registry on the loopback interface."""

import gzip
import hashlib
import json
import platform
import re
import subprocess
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import httpx

from support.container_engine import build_image_archive
from support.tools import require_tool

USER, PASSWORD = "ada", "open-sesame"
UPLOAD_S_MAX = 60.0
_OCI = "application/vnd.oci.image"
_CREATED = "2020-01-01T00:00:00Z"
_PASSWORD_HASH = "$2b$04$obkXcyIcN0zRYtsZ2wYmAuQSiRLzbYUc1d6rx7XCS2JC4GXuK3iSm"


@dataclass
class ImageRegistry:
    address: str
    directory: Path
    client_settings: Path
    """A registries.conf that allows plain HTTP for this registry, and makes it stand in for Docker Hub."""

    def push(self, name: str, variant: str = "", layer: bytes = b"") -> str:
        """Upload a variant of the test image and return its reference.

        The machine's engine takes no part: tests in other processes share it, and Podman can remove a layer that
        a concurrent commit is about to use.
        """
        layer = layer or build_image_archive()
        config = {
            "architecture": {"x86_64": "amd64", "aarch64": "arm64"}[platform.machine()],
            "os": "linux",
            "config": {"Env": ["PATH=/bin", f"ORIGIN={name}{variant}"]},
            "rootfs": {"type": "layers", "diff_ids": [_compute_digest(layer)]},
            "history": [{"created": _CREATED, "created_by": "import"}],
            "created": _CREATED,
        }
        url = f"http://{self.address}/v2/{name}"
        with httpx.Client(base_url=url, auth=(USER, PASSWORD), trust_env=False, timeout=UPLOAD_S_MAX) as client:
            manifest = {
                "schemaVersion": 2,
                "mediaType": f"{_OCI}.manifest.v1+json",
                "config": _upload(client, "config.v1+json", json.dumps(config).encode()),
                "layers": [_upload(client, "layer.v1.tar+gzip", gzip.compress(layer, 1, mtime=0))],
            }
            headers = {"Content-Type": manifest["mediaType"]}
            client.put("manifests/1", content=json.dumps(manifest), headers=headers).raise_for_status()
        return f"{self.address}/{name}:1"

    def count_downloads(self) -> int:
        return len(re.findall(r'"GET /v2/\S+/blobs/', (self.directory / "access.log").read_text()))


def _compute_digest(content: bytes) -> str:
    return f"sha256:{hashlib.sha256(content).hexdigest()}"


def _upload(client: httpx.Client, kind: str, content: bytes) -> dict[str, object]:
    """Upload a blob and return its descriptor."""
    digest, location = _compute_digest(content), client.post("blobs/uploads/").raise_for_status().headers["Location"]
    client.put(httpx.URL(location).copy_add_param("digest", digest), content=content).raise_for_status()
    return {"mediaType": f"{_OCI}.{kind}", "digest": digest, "size": len(content)}


@contextmanager
def serve_registry(directory: Path, has_login: bool = False) -> Iterator[ImageRegistry]:
    program = require_tool("docker-registry")
    directory.mkdir()
    (directory / "htpasswd").write_text(f"{USER}:{_PASSWORD_HASH}\n")
    login = f"auth: {{htpasswd: {{realm: test, path: {directory}/htpasswd}}}}" if has_login else ""
    storage = f"storage: {{filesystem: {{rootdirectory: {directory}/data}}}}"
    (directory / "config.yml").write_text(f"version: 0.1\nhttp: {{addr: '127.0.0.1:0'}}\n{storage}\n{login}\n")
    with (directory / "access.log").open("w") as log:
        command = [program, "serve", directory / "config.yml"]
        process = subprocess.Popen(command, stdout=log, stderr=subprocess.PIPE, text=True)
    drain = threading.Thread(target=process.stderr.read)  # the registry would block on a full pipe
    try:
        address = next(
            f"localhost:{m[1]}" for line in process.stderr if (m := re.search(r"listening on \S+:(\d+)", line))
        )
        drain.start()
        (settings := directory / "registries.conf").write_text(
            "".join(
                f'[[registry]]\nprefix = "{prefix}"\nlocation = "{address}"\ninsecure = true\n'
                for prefix in (address, "docker.io")
            )
        )
        yield ImageRegistry(address, directory, settings)
    finally:
        process.kill()
        process.wait()
        if drain.is_alive():
            drain.join()
        process.stderr.close()
