"""Runs a workflow from act's test suite through `coterie workflow run`."""

import json
import os
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from coterie.app.local.store.directories import RUN_FILE

RUN_S_MAX = 120.0
LABELS = ("macos-latest",)
"""Labels that act's suite maps to the host, in addition to the ones that Coterie accepts by default."""
MIRRORS = os.environ.get("ACTION_MIRRORS", "")
"""A directory with git mirrors of the action repositories that some cases use."""
ARGUMENTS: Mapping[str, tuple[str, ...]] = {
    "uses-workflow": ("--secret", "secret=keep_it_private"),
    "secrets": ("--secret-file", "secrets/.secrets", "--env-file", "secrets/.env"),
    "input-from-cli": ("--input", "SOME_INPUT=input"),
    "matrix-with-user-inclusions": ("--matrix", "node:8", "--matrix", "node:8.x", "--matrix", "os:ubuntu-18.04"),
}


def build_arguments(case: Mapping[str, Any], workdir: Path) -> list[str]:
    """Return the `coterie run` arguments that are equivalent to act's invocation of the case."""
    case_dir = workdir / case["name"]
    arguments = [str(case_dir), "--event", case["event"], "--source", str(workdir), "--checked-out"]
    arguments += ["--env", "ACT=true", "--actor", "nektos/act"]
    for label in LABELS:
        arguments += ["--label", label]
    if (case_dir / "event.json").exists():
        arguments += ["--payload", str(case_dir / "event.json")]
    if (case_dir / "config" / "config.yml").exists():
        for line in (case_dir / "config" / "config.yml").read_text().splitlines()[1:]:
            action, path = line.strip().rsplit(": ", 1)
            arguments += ["--action", f"{action}={workdir.parent / path}"]
    for job in case.get("host_jobs") or ():
        arguments += ["--job", job]
    if MIRRORS:
        arguments += ["--action-mirrors", MIRRORS]
    return [*arguments, *ARGUMENTS.get(case["name"], ())]


def run_case(case: Mapping[str, Any], workdir: Path, *extra_arguments: str) -> dict[str, Any]:
    """Run a case and return whether it succeeded, its output and its saved jobs."""
    state = workdir.parents[2] / "state"
    command = [
        sys.executable,
        "-m",
        "coterie.cli",
        "workflow",
        "run",
        *build_arguments(case, workdir),
        *extra_arguments,
    ]
    modules = os.pathsep.join(map(os.path.abspath, filter(None, sys.path)))
    env = {**os.environ, "XDG_STATE_HOME": str(state), "HOME": str(workdir.parents[2]), "PYTHONPATH": modules}
    earlier_runs = set(_list_run_files(state))
    process = subprocess.run(
        command,
        cwd=workdir,
        env=env,
        capture_output=True,
        text=True,
        timeout=RUN_S_MAX,
        check=False,
        stdin=subprocess.DEVNULL,
    )
    jobs: dict[str, Any] = {}
    for file in set(_list_run_files(state)) - earlier_runs:
        for line in file.read_text().splitlines():
            entry = json.loads(line)
            if "job" in entry:
                jobs[entry["job"]["id"]] = entry["job"]
    return {"success": process.returncode == 0, "jobs": jobs, "log": process.stdout + process.stderr}


def _list_run_files(state: Path) -> list[Path]:
    return list(state.glob(f"coterie/local/*/{RUN_FILE}"))
