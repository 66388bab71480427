"""Runs the GitHub, Gitea or Forgejo runner program for one job, in the sandbox of a Coterie job.

The program writes to its installation directory, which is shared and read-only, so each runner copies the files that it
needs. Source: actions/runner, src/Misc/layoutroot and HostContext.cs.
"""

import os
import shutil
import subprocess
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from coterie_protocols.dialects import DIALECTS
from coterie_protocols.errors import UserError

SECRET_VARIABLE: Final = "COTERIE_RUNNER_SECRET"
"""The variable that holds the runner's registration, because command lines are visible to all users."""
_OUTER_JOB_PREFIXES: Final = ("GITHUB_", "RUNNER_", "ACTIONS_", "INPUT_", "STATE_")


def format_runner_label(kind: str) -> str:
    """Return the label of machines that have a forge's runner program.

    The label contains a slash, which is not allowed in user-configured labels.
    """
    return f"coterie/{kind}-runner"


def detect_forge_kinds(directory: Path | None) -> tuple[str, ...]:
    """Return the kinds of forge for which `directory` has a runner program."""
    if directory is None:
        return ()
    return tuple(
        kind
        for kind, dialect in DIALECTS.items()
        if (dialect.has_runner_bundle and (directory / "run.sh").is_file())
        or any(os.access(directory / name, os.X_OK) for name in dialect.runner_programs)
    )


def detect_runner_labels(directory: Path | None) -> tuple[str, ...]:
    """Return the labels that a machine offers for the runner programs in `directory`."""
    return tuple(map(format_runner_label, detect_forge_kinds(directory)))


def run(kind: str, directory: str) -> dict[str, int]:
    """Run the program in `directory` until its job finishes, and return its exit code. Raise UserError on failure."""
    work_dir = Path("runner").absolute()
    work_dir.mkdir()
    env = {name: value for name, value in os.environ.items() if not name.startswith(_OUTER_JOB_PREFIXES)}
    secret = env.pop(SECRET_VARIABLE)
    if DIALECTS[kind].has_runner_bundle:
        command = _copy_github_runner(Path(directory), work_dir)
        env |= {"ACTIONS_RUNNER_INPUT_JITCONFIG": secret, "ACTIONS_RUNNER_RETURN_VERSION_DEPRECATED_EXIT_CODE": "1"}
        if os.geteuid() == 0:
            env["RUNNER_ALLOW_RUNASROOT"] = "1"
    else:
        command = _find_program(Path(directory), DIALECTS[kind].runner_programs)
        (work_dir / ".runner").write_text(secret)
    return {"code": _run(command, work_dir, env)}


def _copy_github_runner(program: Path, work_dir: Path) -> list[str]:
    """Copy GitHub's runner without its existing configuration, and link the read-only parts. Return its command."""
    if not (program / "run.sh").is_file():
        raise UserError(f"run.sh not found in {program}; extract GitHub's runner (actions/runner) there")
    for entry in program.iterdir():
        if entry.name == "bin":
            shutil.copytree(entry, work_dir / "bin", symlinks=True)
        elif entry.name == "externals":
            (work_dir / entry.name).symlink_to(entry.resolve())
        elif entry.is_file() and not entry.name.startswith("."):
            shutil.copy(entry, work_dir)
    return [str(work_dir / "run.sh")]


def _find_program(directory: Path, programs: Mapping[str, tuple[str, ...]]) -> list[str]:
    for name, arguments in programs.items():
        if os.access(directory / name, os.X_OK):
            return [str(directory / name), *arguments]
    raise UserError(f"{' or '.join(programs)} not found in {directory}")


def _run(command: list[str], work_dir: Path, env: Mapping[str, str]) -> int:
    """Run the program and return its exit code.

    On SIGINT, which the program also receives, wait for the program to disconnect from its server.
    """
    with subprocess.Popen(command, cwd=work_dir, env=env, stdin=subprocess.DEVNULL) as process:
        try:
            return process.wait()
        except KeyboardInterrupt:
            process.wait()
            raise
