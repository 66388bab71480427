"""A real container engine for tests, with a test image that needs no registry."""

import os
import shutil
import subprocess
import tarfile
from collections.abc import Generator
from contextlib import contextmanager
from functools import cache
from io import BytesIO
from pathlib import Path
from unittest.mock import patch

from coterie.actions.runner.containers import engine as engine_module
from coterie.actions.runner.containers.engine import Engine, find_engine
from support.private_host import has_private_containers
from support.tools import report_missing_privilege, report_missing_tool, require_tool

IMAGE = "localhost/coterie-test:1"
PROBE_S_MAX = 30.0


@cache
def require_container_engine() -> Engine:
    """Return Podman, after importing IMAGE if necessary. Docker's daemon would keep images and rules on the host."""
    require_tool("podman")
    if not has_private_containers():
        report_missing_privilege("root's containers need slirp4netns and namespaces, to leave the host unchanged")
    if not _is_responding("podman"):
        report_missing_privilege("`podman info` fails")
    engine = find_engine("auto")
    if subprocess.run([engine.program, "image", "inspect", IMAGE], capture_output=True).returncode:
        command = [engine.program, "import", "-", IMAGE]
        subprocess.run(command, input=build_image_archive(), capture_output=True, check=True)
    probe = subprocess.run([engine.program, "run", "--rm", IMAGE, "true"], capture_output=True, timeout=PROBE_S_MAX)
    if probe.returncode:
        report_missing_privilege(f"{engine} cannot run a container: {probe.stderr.decode().strip()}")
    return engine


@contextmanager
def share_podman_probes() -> Generator[None]:
    """Probe the machine's Podman once for each environment, since `podman info` takes longer than most containers."""
    probe, podman = engine_module._probe, shutil.which("podman")
    results: dict[frozenset[tuple[str, str]], Engine] = {}

    def probe_once(program: str) -> Engine:
        if program != podman:
            return probe(program)
        environment = frozenset(item for item in os.environ.items() if item[0] != "PYTEST_CURRENT_TEST")
        if environment not in results:
            results[environment] = probe(program)
        return results[environment]

    with patch.object(engine_module, "_probe", probe_once):
        yield


def _is_responding(program: str) -> bool:
    """Query the engine directly, so that a bug in `find_engine` fails tests instead of skipping them."""
    return subprocess.run([program, "info"], capture_output=True, timeout=PROBE_S_MAX).returncode == 0


@cache
def build_image_archive() -> bytes:
    """Return the files of IMAGE as a tar archive."""
    busybox = require_tool("busybox")
    if subprocess.run(["ldd", busybox], capture_output=True).returncode == 0:
        report_missing_tool("the test image needs a statically linked busybox (apt install busybox-static)")
    archive = BytesIO()
    with tarfile.open(fileobj=archive, mode="w") as tar:
        tar.add(Path(busybox).resolve(), "bin/busybox")
        for name in subprocess.run([busybox, "--list"], capture_output=True, text=True, check=True).stdout.split():
            if name != "busybox":
                link = tarfile.TarInfo(f"bin/{name}")
                link.type, link.linkname = tarfile.SYMTYPE, "busybox"
                tar.addfile(link)
        for directory in ("etc", "tmp"):
            entry = tarfile.TarInfo(directory)
            entry.type, entry.mode = tarfile.DIRTYPE, 0o777
            tar.addfile(entry)
    return archive.getvalue()
