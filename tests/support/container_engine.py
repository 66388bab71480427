"""A real container engine for tests, and an image for it that needs no registry."""

import os
import shutil
import subprocess
import tarfile
from io import BytesIO
from pathlib import Path
from typing import NoReturn

import pytest

from coterie.runner.containers.engine import Engine, find_engine
from support.tools import report_missing_tool, require_tool

IMAGE = "localhost/coterie-test:1"
TRIAL_S_MAX = 30.0


def engine_here() -> Engine:
    """Returns the container engine, with IMAGE imported."""
    require_tool("podman", "docker")
    if not any(map(_is_responding, ("podman", "docker"))):
        _report_unusable_engine("neither `podman info` nor `docker info` succeeds")
    engine = find_engine("auto")
    if subprocess.run([engine.program, "image", "inspect", IMAGE], capture_output=True).returncode:
        _import_image(engine)
    trial = subprocess.run([engine.program, "run", "--rm", IMAGE, "true"], capture_output=True, timeout=TRIAL_S_MAX)
    if trial.returncode:
        _report_unusable_engine(f"{engine} cannot run a container: {trial.stderr.decode().strip()}")
    return engine


def _is_responding(program: str) -> bool:
    """Queries the engine directly, so that a bug in `find_engine` fails tests instead of skipping them."""
    if shutil.which(program) is None:
        return False
    return subprocess.run([program, "info"], capture_output=True, timeout=TRIAL_S_MAX).returncode == 0


def _report_unusable_engine(reason: str) -> NoReturn:
    """An ordinary user may lack the permission to run containers. For root, the installation is broken."""
    if os.geteuid() != 0:
        pytest.skip(reason)
    report_missing_tool(reason)


def _import_image(engine: Engine) -> None:
    busybox = require_tool("busybox")
    if subprocess.run(["ldd", busybox], capture_output=True).returncode == 0:
        report_missing_tool("the test image needs a statically linked busybox (apt install busybox-static)")
    packed = BytesIO()
    with tarfile.open(fileobj=packed, mode="w") as tar:
        tar.add(Path(busybox).resolve(), "bin/busybox")
        for name in subprocess.run([busybox, "--list"], capture_output=True, text=True, check=True).stdout.split():
            if name != "busybox":
                link = tarfile.TarInfo(f"bin/{name}")
                link.type, link.linkname = tarfile.SYMTYPE, "busybox"
                tar.addfile(link)
        for folder in ("etc", "tmp"):
            made = tarfile.TarInfo(folder)
            made.type, made.mode = tarfile.DIRTYPE, 0o777
            tar.addfile(made)
    subprocess.run([engine.program, "import", "-", IMAGE], input=packed.getvalue(), capture_output=True, check=True)
