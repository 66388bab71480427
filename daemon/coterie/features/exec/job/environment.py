"""Provides the virtual environment of `--requirements`. It is in `~/.cache`, so the next job finds it complete.

Jobs that run at once can share that directory. Each holds a shared lock on its environment until it ends, and only one
that nothing holds is deleted. An environment counts as built once it has its marker, which lists its packages. A
command can install others, and the next job then builds a new environment.
"""

import fcntl
import hashlib
import json
import os
from collections.abc import Generator
from contextlib import chdir, contextmanager
from pathlib import Path
from typing import Final

from coterie.features.exec.invocation import REQUIREMENTS_FILE
from coterie.generated.packages import compute_key, describe_local_files, install

KEPT_MAX: Final = 3
"""Each change to a local package gives a new environment."""
_MARKER: Final = "complete"


@contextmanager
def enter_environment(tree: Path, directory: Path, setup: str) -> Generator[bool]:
    """Put the environment first on this process's PATH, for good. pip runs in `directory`. Raise UserError or OSError.

    The block runs the `setup`. What that installs is kept, but only for commands that have the same one. It gets
    whether any of the packages are local files.
    """
    requirements = _take_requirements(tree)
    top = (Path.home() / ".cache").resolve() / "coterie" / "environments"
    top.mkdir(parents=True, exist_ok=True)
    with chdir(directory):
        is_local = any(describe_local_files(requirements, tree))
        key = hashlib.sha256(json.dumps([compute_key(requirements, tree), setup]).encode()).hexdigest()[:32]
        with (top / f"{key}.build").open("w") as build:
            fcntl.flock(build, fcntl.LOCK_EX)
            environment = _take_unchanged(top, key)
            if not (environment / _MARKER).exists():
                _delete_old(top)
                install(requirements, environment)
            _write_marker(environment)
    os.environ["PATH"] = f"{environment / 'bin'}:{os.environ['PATH']}"
    os.environ["VIRTUAL_ENV"] = str(environment)
    yield is_local
    if setup:
        _write_marker(environment)


def _take_unchanged(top: Path, key: str) -> Path:
    """Return an environment that is as its marker says, or not built yet. A changed one may still be in use."""
    number = 1
    while True:
        environment = top / f"{key}-{number}"
        use = os.open(environment.with_suffix(".use"), os.O_CREAT | os.O_RDWR, 0o600)
        fcntl.flock(use, fcntl.LOCK_SH)  # the end of this process releases it
        marker = environment / _MARKER
        if not marker.exists() or marker.read_text() == _list_packages(environment):
            return environment
        os.close(use)
        number += 1


def _list_packages(environment: Path) -> str:
    return "\n".join(sorted(path.name for path in environment.glob("lib/python*/site-packages/*.dist-info")))


def _write_marker(environment: Path) -> None:
    (environment / _MARKER).write_text(_list_packages(environment))


def _take_requirements(tree: Path) -> list[str]:
    """The file is not the project's, so neither the command nor the key of a local package may see it."""
    path = tree / REQUIREMENTS_FILE
    requirements = path.read_text().splitlines()
    path.unlink()
    return requirements


def _delete_old(top: Path) -> None:
    from coterie.sandbox.untrusted_files import remove_tree  # slow to import

    def get_last_use(environment: Path) -> float:
        try:
            return (environment / _MARKER).stat().st_mtime
        except FileNotFoundError:  # its installation has failed, or is under way
            return 0.0

    environments = sorted(filter(Path.is_dir, top.iterdir()), key=get_last_use, reverse=True)
    for environment in environments[KEPT_MAX - 1 :]:
        with environment.with_suffix(".use").open("a") as use:
            try:
                fcntl.flock(use, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:  # a job has it
                continue
            (environment / _MARKER).unlink(missing_ok=True)
            remove_tree(environment)
