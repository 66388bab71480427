"""Finds out whether containers work by running jobs that use them. Their image has this machine's programs."""

import json
import os
import re
import shutil
import subprocess
import tarfile
import tempfile
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Final
from uuid import uuid4

import trio

from coterie.actions.runner.containers.engine import EngineFailed, NoEngine, QueryTimeout, SlowEngine
from coterie.actions.runner.containers.job_engine import STOPPED_PREFIX
from coterie.actions.runner.jobs.contexts import JobAttempt
from coterie.actions.runner.jobs.job_request import JobRequest
from coterie.actions.runner.jobs.job_runner import JobRunner
from coterie.actions.runner.jobs.runner_settings import RunnerSettings
from coterie.app.local.local_artifact_store import LocalArtifactStore
from coterie.features.prediction.machine import Machine
from coterie.sandbox.untrusted_files import remove_tree
from coterie_protocols.errors import UserError
from coterie_protocols.names import Cid, RunId
from coterie_protocols.workflow.model import Json, Submission
from coterie_protocols.workflow.planning.plan import plan_workflow
from coterie_protocols.workflow.run_metadata import RunMetadata

PROBE_S_MAX: Final = 90.0
_PROGRAMS: Final = ("sh", "tail", "getent", "sleep")
"""What the runner needs in the image of a job container, and the programs of the DNS test."""
_CAUSE_PREFIX: Final = "cause: "
_CLIENT_SCRIPT: Final = f"""
output=$(docker %s 2>&1) && [ "$output" != "${{output#*reached}}" ] && exit
echo "{_CAUSE_PREFIX}the docker client does not work in steps: $(echo "${{output:-no output}}" | tail -n 1)"
exit 1
"""
_DNS_SCRIPT: Final = f"""
for delay in 0 1 2; do sleep $delay; getent ahostsv4 probe-alias && exit; done
echo "{_CAUSE_PREFIX}containers cannot resolve each other's names; %s"
exit 1
"""
"""Unlike a service's name, an alias is not in /etc/hosts. Podman's DNS server pauses while any container starts."""


class _CauseLog:
    """Keeps the first line that explains a failure better than the job's outcome does."""

    cause = ""

    def handle_line(self, text: str) -> None:
        if not self.cause and text.startswith((_CAUSE_PREFIX, STOPPED_PREFIX)):
            self.cause = text.partition(": ")[2]


def probe_containers(machine: Machine) -> str:
    """Return why jobs cannot use containers, or an empty string if they can. No registry is contacted.

    Raise UserError if the engine is too slow to tell.
    """
    settings = replace(machine.settings, image_dir=None, keep_failed=False, offers_sudo=False)
    directory = Path(tempfile.mkdtemp(prefix="coterie-", dir="/var/tmp" if os.access("/var/tmp", os.W_OK) else None))
    try:
        return trio.run(_probe, settings, directory, not machine.job_engine_remedy, machine.is_sandboxed)
    except (SlowEngine, QueryTimeout, trio.TooSlowError) as error:
        cause = str(error) or f"the test jobs did not finish within {PROBE_S_MAX:g} s"
        raise UserError(f"not tested: {cause}", SlowEngine.hint) from None
    except (EngineFailed, NoEngine, OSError, UserError) as error:
        return str(error)
    finally:
        remove_tree(directory)


async def _probe(settings: RunnerSettings, directory: Path, has_own_engine: bool, is_sandboxed: bool) -> str:
    jobs, image = JobRunner(directory / "work", settings), f"localhost/coterie-probe:{uuid4().hex[:12]}"
    engine = await jobs.engines.find()
    await trio.to_thread.run_sync(_write_image, directory / "image.tar", image)
    await engine.query("import", str(directory / "image.tar"), image)
    try:
        with trio.fail_after(PROBE_S_MAX):
            for name, job in _list_jobs(image, engine.is_podman, has_own_engine, is_sandboxed):
                if problem := await _run_job(jobs, name, job, directory):
                    return problem
            return ""
    finally:
        with trio.CancelScope(shield=True):
            await engine.query("rmi", image)


def _list_jobs(
    image: str, is_podman: bool, has_own_engine: bool, is_sandboxed: bool
) -> Iterator[tuple[str, dict[str, Json]]]:
    services: Json = {
        "probe": {"image": image, "entrypoint": "tail -f /dev/null", "options": "--network-alias probe-alias"}
    }
    dns_script = _DNS_SCRIPT % ("reinstall aardvark-dns" if is_podman else "check Docker's networks")
    yield "container", {"container": image, "services": services, "steps": [{"run": dns_script}]}
    client_reaches_services = has_own_engine if is_podman else not is_sandboxed
    if client_reaches_services:
        script = _CLIENT_SCRIPT % "exec ${{ job.services.probe.id }} sh -c 'echo reached'"
        yield "client", {"services": services, "steps": [{"run": script}]}
    elif has_own_engine:
        yield "client", {"steps": [{"run": _CLIENT_SCRIPT % "version --format reached"}]}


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
