"""Finds out whether containers work by running a job in one. Its image is made of this machine's programs."""

import os
import re
import shutil
import subprocess
import tarfile
import tempfile
from dataclasses import replace
from pathlib import Path
from typing import Final
from uuid import uuid4

import trio

from coterie.local.local_artifact_store import LocalArtifactStore
from coterie.runner.containers.engine import EngineFailed, NoEngine
from coterie.runner.jobs.contexts import JobAttempt
from coterie.runner.jobs.job_request import JobRequest
from coterie.runner.jobs.job_runner import JobRunner
from coterie.runner.jobs.runner_settings import RunnerSettings
from coterie.sandbox.untrusted_files import remove_tree
from coterie_protocols.errors import UserError
from coterie_protocols.names import Cid, RunId
from coterie_protocols.workflow.model import Submission
from coterie_protocols.workflow.plan import plan_workflow
from coterie_protocols.workflow.run_metadata import RunMetadata

PROBE_S_MAX: Final = 90.0
_PROGRAMS: Final = ("sh", "tail")
"""What the runner needs in the image of a job container."""
_WORKFLOW: Final = "on: push\njobs: {probe: {runs-on: linux, container: '%s', steps: [run: ':']}}"


class _NullLog:
    def handle_line(self, text: str) -> None:
        """Discard the line. The job's outcome has the reason for a failure."""


def probe_containers(settings: RunnerSettings) -> str:
    """Return why a job cannot run in a container, or an empty string if it can. No registry is contacted."""
    directory = Path(tempfile.mkdtemp(prefix="coterie-", dir="/var/tmp" if os.access("/var/tmp", os.W_OK) else None))
    try:
        return trio.run(_probe, replace(settings, image_dir=None, keep_failed=False, offers_sudo=False), directory)
    except (EngineFailed, NoEngine, OSError, UserError) as error:
        return str(error)
    finally:
        remove_tree(directory)


async def _probe(settings: RunnerSettings, directory: Path) -> str:
    jobs, image = JobRunner(directory / "work", settings), f"localhost/coterie-probe:{uuid4().hex[:12]}"
    engine = await jobs.engines.find()
    await trio.to_thread.run_sync(_write_image, directory / "image.tar", image)
    await engine.query("import", str(directory / "image.tar"), image)
    try:
        with trio.move_on_after(PROBE_S_MAX):
            return await _run_job(jobs, _WORKFLOW % image, directory)
        return f"the container did not start within {PROBE_S_MAX:g} s"
    finally:
        with trio.CancelScope(shield=True):
            await engine.query("rmi", image)


async def _run_job(jobs: JobRunner, workflow: str, directory: Path) -> str:
    plan, log = plan_workflow("probe.yml", workflow, event="push"), _NullLog()
    attempt = JobAttempt(RunId("probe"), "probe", 1, Cid("probe"))
    config = jobs.build_config(attempt, Submission(plan, "push", {}, {}, RunMetadata(), {"probe.yml": workflow}))
    store = LocalArtifactStore(directory / "run", directory / "caches")
    async with jobs.supervisors.hold():
        outcome = await jobs.run(JobRequest(config, plan.jobs[0], None, store, log, lambda _step, _depth: None))
    return "" if outcome.status == "success" else outcome.reason or outcome.status


def _write_image(archive: Path, image: str) -> None:
    """Raise OSError if a program is missing."""
    files: dict[str, str] = {}
    for name in _PROGRAMS:
        program = files[f"/bin/{name}"] = shutil.which(name) or f"/bin/{name}"
        listing = subprocess.run(("ldd", program), capture_output=True, text=True, check=False).stdout
        files |= {path: path for path in re.findall(r"(/\S+) \(0x", listing)}
    with tarfile.open(archive, "w", dereference=True) as tar:
        # Probes must not share a layer: Podman can remove it with one image while it imports another.
        tar.addfile(tarfile.TarInfo(image.rpartition(":")[2]))
        for path, source in files.items():
            tar.add(source, path.lstrip("/"))
