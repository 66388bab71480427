"""Installs a workflow's `requirements` in a virtual environment that any job with the same interpreter can use.

As a program, it is two steps of a job, around the restoration of a cache.
"""

import hashlib
import json
import os
import platform
import shutil
import subprocess
import sys
import sysconfig
from collections.abc import Mapping, Sequence
from importlib.util import find_spec
from pathlib import Path
from typing import Final

import coterie
import coterie_protocols
from coterie.formats.generated_steps import NO_DEPENDENCIES, RUN_MODULE
from coterie.generated.local_requirements import describe_local_requirements

COMMAND: Final = f"{RUN_MODULE} coterie.engine.distributed.packages"
ENVIRONMENT_DIR: Final = ".coterie-packages"
"""The environment's directory in the job's home."""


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
    metadata = _find_site_packages(directory) / f"coterie-{release}.dist-info"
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


def activate(env: Mapping[str, str]) -> tuple[Path, dict[str, str]]:
    """Return the environment's interpreter and variables. The daemon's packages follow its own on `sys.path`."""
    directory = Path(env["HOME"], ENVIRONMENT_DIR)
    roots = [str(Path(package.__path__[0]).parent) for package in (coterie, coterie_protocols)]
    (_find_site_packages(directory) / "coterie.pth").write_text("\n".join([*roots, *sys.path]))
    variables = {"PATH": f"{directory / 'bin'}:{env['PATH']}", "VIRTUAL_ENV": str(directory)}
    return directory / "bin" / "python", {**env, **variables}


def _find_site_packages(directory: Path) -> Path:
    return Path(sysconfig.get_path("purelib", "venv", {"base": str(directory)}))


def main() -> int:
    # `read_payload` would import the engine, which takes longer than the rest of this step.
    event = json.loads(Path(os.environ["GITHUB_EVENT_PATH"]).read_bytes())
    requirements = event["coterie"]["options"]["requirements"]
    if sys.argv[1] == "install":
        return install(requirements, Path.home() / ENVIRONMENT_DIR)
    Path(os.environ["GITHUB_OUTPUT"]).write_text(f"key={compute_key(requirements)}\n")
    return 0


if __name__ == "__main__":
    sys.exit(main())
