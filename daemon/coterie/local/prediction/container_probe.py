"""Finds out whether containers work by running jobs that use them. Their image has this machine's programs."""

import json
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
from coterie.runner.containers.job_engine import STOPPED_PREFIX
from coterie.runner.jobs.contexts import JobAttempt
from coterie.runner.jobs.job_request import JobRequest
from coterie.runner.jobs.job_runner import JobRunner
from coterie.runner.jobs.runner_settings import RunnerSettings
from coterie.sandbox.untrusted_files import remove_tree
from coterie_protocols.errors import UserError
from coterie_protocols.names import Cid, RunId
from coterie_protocols.workflow.model import Json, Submission
from coterie_protocols.workflow.plan import plan_workflow
from coterie_protocols.workflow.run_metadata import RunMetadata

PROBE_S_MAX: Final = 90.0
_PROGRAMS: Final = ("sh", "tail", "getent")
"""What the runner needs in the image of a job container, and a DNS client."""
_CAUSE_PREFIX: Final = "cause: "
_CLIENT_SCRIPT: Final = f"""
fail() {{ echo "{_CAUSE_PREFIX}$1"; exit 1; }}
output=$(docker exec "$SERVICE" sh -c 'echo reached' 2>&1) && [ "$output" != "${{output#*reached}}" ] ||
    fail "the docker client does not work in steps: $(echo "${{output:-no output}}" | tail -n 1)"
docker exec "$SERVICE" getent ahostsv4 probe ||
    fail "containers cannot resolve each other's names; reinstall aardvark-dns"
"""


class _CauseLog:
    """Keeps the first line that explains a failure better than the job's outcome does."""

    cause = ""

    def handle_line(self, text: str) -> None:
        if not self.cause and text.startswith((_CAUSE_PREFIX, STOPPED_PREFIX)):
            self.cause = text.partition(": ")[2]


def probe_containers(settings: RunnerSettings, *, has_own_engine: bool) -> str:
    """Return why jobs cannot use containers, or an empty string if they can. No registry is contacted."""
    settings = replace(settings, image_dir=None, keep_failed=False, offers_sudo=False)
    directory = Path(tempfile.mkdtemp(prefix="coterie-", dir="/var/tmp" if os.access("/var/tmp", os.W_OK) else None))
    try:
        return trio.run(_probe, settings, directory, has_own_engine)
    except (EngineFailed, NoEngine, OSError, UserError) as error:
        return str(error)
    finally:
        remove_tree(directory)


async def _probe(settings: RunnerSettings, directory: Path, has_own_engine: bool) -> str:
    jobs, image = JobRunner(directory / "work", settings), f"localhost/coterie-probe:{uuid4().hex[:12]}"
    engine = await jobs.engines.find()
    await trio.to_thread.run_sync(_write_image, directory / "image.tar", image)
    await engine.query("import", str(directory / "image.tar"), image)
    try:
        with trio.move_on_after(PROBE_S_MAX):
            problem = await _run_job(jobs, "container", {"container": image, "steps": [{"run": ":"}]}, directory)
            if problem or not (has_own_engine and engine.is_podman):
                return problem
            return await _run_job(jobs, "client", _build_client_job(image), directory)
        return f"the container did not start within {PROBE_S_MAX:g} s"
    finally:
        with trio.CancelScope(shield=True):
            await engine.query("rmi", image)


def _build_client_job(image: str) -> dict[str, Json]:
    """Return a job that uses its own engine from a step. A service can find its own name only through DNS."""
    return {
        "services": {"probe": {"image": image, "entrypoint": "tail -f /dev/null"}},
        "steps": [{"run": _CLIENT_SCRIPT, "env": {"SERVICE": "${{ job.services.probe.id }}"}}],
    }


async def _run_job(jobs: JobRunner, name: str, job: dict[str, Json], directory: Path) -> str:
    workflow = json.dumps({"on": "push", "jobs": {name: {"runs-on": "linux", **job}}})
    plan, log = plan_workflow("probe.yml", workflow, event="push"), _CauseLog()
    attempt = JobAttempt(RunId("probe"), name, 1, Cid("probe"))
    config = jobs.build_config(attempt, Submission(plan, "push", {}, {}, RunMetadata(), {"probe.yml": workflow}))
    store = LocalArtifactStore(directory / "run", directory / "caches")
    async with jobs.supervisors.hold():
        outcome = await jobs.run(JobRequest(config, plan.jobs[0], None, store, log, lambda _step, _depth: None))
    return "" if outcome.status == "success" else log.cause or outcome.reason or outcome.status


def _write_image(archive: Path, image: str) -> None:
    """Raise OSError if a program is missing."""
    files: dict[str, str] = {}
    for name in _PROGRAMS:
        program = files[f"/bin/{name}"] = shutil.which(name) or f"/bin/{name}"
        listing = subprocess.run(("ldd", program), capture_output=True, text=True, check=False).stdout
        files |= {path: path for path in re.findall(r"(/\S+) \(0x", listing)}
    for directory in {Path(path).parent for path in files if path.endswith("/libc.so.6")}:
        for name in ("libnss_dns.so.2", "libresolv.so.2"):  # glibc before 2.34 loads these for DNS
            files |= {str(path): str(path) for path in directory.glob(name)}
    with tarfile.open(archive, "w", dereference=True) as tar:
        # Probes must not share a layer: Podman can remove it with one image while it imports another.
        tar.addfile(tarfile.TarInfo(image.rpartition(":")[2]))
        for path, source in files.items():
            tar.add(source, path.lstrip("/"))
