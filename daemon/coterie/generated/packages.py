"""Installs requirements in a virtual environment that any job with the same interpreter can use."""

import hashlib
import json
import os
import platform
import shutil
import subprocess
import sys
import sysconfig
from collections.abc import Sequence
from importlib.util import find_spec
from pathlib import Path

from coterie.formats.generated_steps import NO_DEPENDENCIES
from coterie.generated.local_requirements import describe_local_requirements


def compute_key(requirements: Sequence[str], tree: Path | None = None) -> str:
    """Return the key of the environment's cache. It covers the local packages and lists that the requirements name."""
    machine = [os.path.realpath(sys.executable), sys.version, platform.machine(), platform.libc_ver()]
    local = describe_local_requirements(requirements, tree or Path.cwd())
    digest = hashlib.sha256(json.dumps([machine, requirements, *local]).encode())
    return f"coterie-packages-{digest.hexdigest()}"


def install(requirements: Sequence[str], directory: Path) -> int:
    """Create the environment, and return the installer's exit code."""
    import venv
    from tempfile import NamedTemporaryFile

    python = directory / "bin" / "python"
    has_pip = find_spec("ensurepip") is not None
    if has_pip:
        installer = [str(python), "-P", "-m", "pip", "install", "--disable-pip-version-check", "--no-input"]
    elif shutil.which("uv"):
        installer = ["uv", "pip", "install", "--python", str(python), "--link-mode", "copy"]
    else:
        sys.exit("error: this machine cannot install packages; install python3-venv or uv on it")
    if NO_DEPENDENCIES in requirements:
        installer.append(NO_DEPENDENCIES)
    venv.create(directory, clear=True, symlinks=True, with_pip=has_pip)
    constraints = _declare_coterie(directory)
    with NamedTemporaryFile("w", encoding="utf-8", dir=".", suffix=".txt") as file:  # `-r` is relative to this file
        file.write("\n".join(line for line in requirements if line != NO_DEPENDENCIES))
        file.flush()
        code = subprocess.call([*installer, "-c", constraints, "-r", file.name])
    _relocate_scripts(python)
    return code


def _declare_coterie(directory: Path) -> Path:
    """Keep the installer from fetching a package named coterie for one that depends on it. Return its constraints."""
    from importlib.metadata import version

    release = version("coterie")
    metadata = find_site_packages(directory) / f"coterie-{release}.dist-info"
    metadata.mkdir()
    (metadata / "METADATA").write_text(f"Metadata-Version: 2.1\nName: coterie\nVersion: {release}\n")
    constraints = directory / "constraints.txt"
    constraints.write_text(f"coterie=={release}\n")
    return constraints


def _relocate_scripts(python: Path) -> None:
    """Let the packages' commands find Python on the PATH, because each job has another home."""
    for script in python.parent.iterdir():
        if script.is_file() and not script.is_symlink():
            content = script.read_bytes()
            if content.startswith(b"#!"):
                content = content.replace(b"#!" + bytes(python), b"#!/usr/bin/env python")
                script.write_bytes(content.replace(bytes(python), b"python"))


def find_site_packages(directory: Path) -> Path:
    return Path(sysconfig.get_path("purelib", "venv", {"base": str(directory)}))
