"""A real image registry on the loopback interface."""

import re
import subprocess
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from support.container_engine import require_container_engine
from support.tools import require_tool

USER, PASSWORD = "ada", "open-sesame"
_PASSWORD_HASH = "$2b$04$obkXcyIcN0zRYtsZ2wYmAuQSiRLzbYUc1d6rx7XCS2JC4GXuK3iSm"


@dataclass
class ImageRegistry:
    address: str
    directory: Path
    client_settings: Path
    """A registries.conf that allows plain HTTP for this registry, and makes it stand in for Docker Hub."""

    def push(self, image: str, name: str, variant: str = "") -> str:
        """Upload a variant of a local image, which the machine's engine does not keep, and return its reference."""
        require_container_engine()
        reference = f"{self.address}/{name}:1"
        container = _run_podman("create", image, "true")
        id_ = _run_podman("commit", "--quiet", "--change", f"ENV ORIGIN={name}{variant}", container)
        try:
            _run_podman("push", "--tls-verify=false", "--creds", f"{USER}:{PASSWORD}", id_, reference)
        finally:
            _run_podman("rm", container)
            _run_podman("rmi", "--no-prune", id_)
        return reference

    def count_downloads(self) -> int:
        return len(re.findall(r'"GET /v2/\S+/blobs/', (self.directory / "access.log").read_text()))


def _run_podman(*arguments: str) -> str:
    return subprocess.run(["podman", *arguments], stdout=subprocess.PIPE, text=True, check=True).stdout.strip()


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
