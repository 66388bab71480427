"""Runs a workflow of act's own test suite with `coterie workflow run`, as its user would."""

import json
import os
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from coterie.local.store.directories import RUN_FILE

RUN_S_MAX = 120.0
LABELS = ("macos-latest",)
"""The labels that act's suite maps to the host beside those that this machine stands in for anyway."""
MIRRORS = os.environ.get("ACTION_MIRRORS", "")
"""A folder of git mirrors of the action repositories that some cases use."""
ARGUMENTS: Mapping[str, tuple[str, ...]] = {
    "uses-workflow": ("--secret", "secret=keep_it_private"),
    "secrets": ("--secret-file", "secrets/.secrets", "--env-file", "secrets/.env"),
    "input-from-cli": ("--input", "SOME_INPUT=input"),
    "matrix-with-user-inclusions": ("--matrix", "node:8", "--matrix", "node:8.x", "--matrix", "os:ubuntu-18.04"),
}


def arguments_of(case: Mapping[str, Any], workdir: Path) -> list[str]:
    """The options of `coterie workflow run` that stand for how act runs the case."""
    folder = workdir / case["name"]
    arguments = [str(folder), "--event", case["event"], "--source", str(workdir), "--checked-out"]
    arguments += ["--env", "ACT=true", "--actor", "nektos/act"]
    for label in LABELS:
        arguments += ["--label", label]
    if (folder / "event.json").exists():
        arguments += ["--payload", str(folder / "event.json")]
    if (folder / "config" / "config.yml").exists():
        for line in (folder / "config" / "config.yml").read_text().splitlines()[1:]:
            action, path = line.strip().rsplit(": ", 1)
            arguments += ["--action", f"{action}={workdir.parent / path}"]
    for job in case.get("host_jobs") or ():
        arguments += ["--job", job]
    if MIRRORS:
        arguments += ["--action-mirrors", MIRRORS]
    return [*arguments, *ARGUMENTS.get(case["name"], ())]


def run_case(case: Mapping[str, Any], workdir: Path, *more: str) -> dict[str, Any]:
    """Runs a case, and returns its success, its output, and its jobs as they were kept."""
    state = workdir.parents[2] / "state"
    command = [sys.executable, "-m", "coterie.cli", "workflow", "run", *arguments_of(case, workdir), *more]
    modules = os.pathsep.join(map(os.path.abspath, filter(None, sys.path)))
    env = {**os.environ, "XDG_STATE_HOME": str(state), "HOME": str(workdir.parents[2]), "PYTHONPATH": modules}
    known = set(_runs(state))
    done = subprocess.run(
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
    for file in set(_runs(state)) - known:
        for line in file.read_text().splitlines():
            entry = json.loads(line)
            if "job" in entry:
                jobs[entry["job"]["id"]] = entry["job"]
    return {"success": done.returncode == 0, "jobs": jobs, "log": done.stdout + done.stderr}


def _runs(state: Path) -> list[Path]:
    return list(state.glob(f"coterie/local/*/{RUN_FILE}"))
