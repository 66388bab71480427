"""Provides the virtual environment of `--requirements`. It is in `~/.cache`, so the next job finds it complete.

Jobs that run at once can share that directory. Each holds a shared lock on its environment until it ends, and only one
that nothing holds is deleted. An environment counts as built once it has its marker.
"""

import fcntl
import os
from contextlib import chdir
from pathlib import Path
from typing import Final

from coterie.engine.distributed.packages import compute_key, install
from coterie.features.exec.invocation import REQUIREMENTS_FILE
from coterie_protocols.errors import UserError

KEPT_MAX: Final = 3
"""Each change to a local package gives a new environment."""
_MARKER: Final = "complete"


def enter_environment(tree: Path, directory: Path) -> None:
    """Put the environment first on this process's PATH. pip runs in `directory`. Raise UserError or OSError."""
    requirements = _take_requirements(tree)
    top = (Path.home() / ".cache").resolve() / "coterie" / "environments"
    top.mkdir(parents=True, exist_ok=True)
    with chdir(directory):
        environment = top / compute_key(requirements, tree)[-32:]
        use = os.open(environment.with_suffix(".use"), os.O_CREAT | os.O_RDWR, 0o600)
        fcntl.flock(use, fcntl.LOCK_SH)  # the end of this process releases it
        with environment.with_suffix(".build").open("w") as build:
            fcntl.flock(build, fcntl.LOCK_EX)
            if not (environment / _MARKER).exists():
                _delete_old(top)
                if code := install(requirements, environment):
                    raise UserError(f"installing the --requirements failed with exit code {code}")
            (environment / _MARKER).touch()
    os.environ["PATH"] = f"{environment / 'bin'}:{os.environ['PATH']}"
    os.environ["VIRTUAL_ENV"] = str(environment)


def _take_requirements(tree: Path) -> list[str]:
    """The file is not the project's, so neither the command nor the key of a local package may see it."""
    path = tree / REQUIREMENTS_FILE
    requirements = path.read_text().splitlines()
    path.unlink()
    return requirements


def _delete_old(top: Path) -> None:
    from coterie.actions.sandbox.untrusted_files import remove_tree  # slow to import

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
