"""Runs a workflow both locally (`coterie workflow run`) and distributed as tasks, so that tests can compare results."""

import os
import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path

import trio

from coterie.cli.render.run_reporter import SilentReporter
from coterie.cluster.requests import SubmitRequest
from coterie.cluster.runs.submission import Submitter
from coterie.cluster.secrets.value_store import ValueStores
from coterie.local.execute import execute_local_run
from coterie.local.preparation import prepare_local_run
from coterie.local.request import RunRequest
from coterie.local.store.directories import LOGS
from coterie.local.store.run_file import SavedJob, SavedRun
from coterie.runner.actions.action_sources import ActionSources
from coterie.runner.jobs.job_runner import RunnerSettings, filter_environment
from coterie.runner.output.logs import FileLogs
from coterie.runner.runner import LocalRunner
from coterie.sandbox.isolation.isolation import IsolationSettings
from coterie.store.blobs import FileBlobs
from coterie.system.wall_clock import unix_ms
from coterie_protocols.clock.ops import RunId
from coterie_protocols.names import CALL_SEPARATOR
from coterie_protocols.scheduling.run import Run, get_effective_status
from coterie_protocols.scheduling.settings import SchedulerSettings
from protocols.builders import key
from support.peer_harness import PeerHarness

FILE = ".github/workflows/main.yml"
RUN_S_MAX = 120.0
OUTPUT_MARKER = "SAID "
"""The prefix of the output lines that are compared."""
_MARKED_LINE = re.compile(rf"^\S+Z (?:(.+?) \| )?{OUTPUT_MARKER}(.*)$", re.MULTILINE)
GIT = {
    "sha": "a" * 40,
    "ref": "refs/heads/main",
    "ref_name": "main",
    "ref_type": "branch",
    "repository": "me/it",
    "default_branch": "main",
    "actor": "me",
}


@dataclass(frozen=True)
class WorkflowCase:
    """A workflow and the parameters of its run. `files` maps the file names of called workflows to their text."""

    text: str
    event: str = "push"
    inputs: Mapping[str, str] = field(default_factory=dict[str, str])
    secrets: Mapping[str, str] = field(default_factory=dict[str, str])
    variables: Mapping[str, str] = field(default_factory=dict[str, str])
    files: Mapping[str, str] = field(default_factory=dict[str, str])

    @property
    def payload(self) -> Mapping[str, str]:
        """The event payload. It is explicit, so that it is not derived from a repository."""
        return {"ref": GIT["ref"], "after": GIT["sha"]} if self.event == "push" else {}


@dataclass(frozen=True)
class RunOutcome:
    """The outcome of a run. `jobs` has each job's result as other jobs see it, and `output` has its marked lines."""

    status: str
    jobs: Mapping[str, str]
    output: Mapping[str, list[str]]


def run_standalone(case: WorkflowCase, directory: Path) -> RunOutcome:
    """Run the case as `coterie workflow run` does."""
    tree, run_dir = directory / "tree", directory / "run"
    (tree / FILE).parent.mkdir(parents=True)
    (run_dir / LOGS).mkdir(parents=True)
    (tree / FILE).write_text(case.text)
    for name, text in case.files.items():
        (tree / FILE).with_name(name).write_text(text)
    request = RunRequest(
        str(tree / FILE),
        str(tree),
        case.event,
        case.payload,
        case.inputs,
        variables=case.variables,
        secrets=tuple(case.secrets),
        isolation="host",
    )
    run = SavedRun(run_dir, "1", request)
    status = execute_local_run(
        prepare_local_run(request, GIT, case.secrets, directory, print), run, SilentReporter(), 4, print
    ).status
    jobs = {job.id: _get_visible_result(job) for job in run.jobs.values()}
    logs = {job.id: (run_dir / LOGS / job.log).read_text() for job in run.jobs.values() if job.log}
    return RunOutcome(status, jobs, _extract_marked_lines(logs))


def _get_visible_result(job: SavedJob) -> str:
    """Apply `continue-on-error`, except to the jobs of a called workflow, for which the clock does not record it."""
    return "success" if job.tolerated and CALL_SEPARATOR not in job.id else job.status


def run_distributed(case: WorkflowCase, directory: Path) -> RunOutcome:
    """Run the case as a coterie does: each job is a separate task, and the results are recorded in the clock."""
    return trio.run(_run_distributed, case, directory)


async def _run_distributed(case: WorkflowCase, directory: Path) -> RunOutcome:
    blobs, logs = FileBlobs(directory / "blobs", 10**8), FileLogs(directory / "logs", 10**7, unix_ms)
    settings = RunnerSettings("here", filter_environment(os.environ), isolation=IsolationSettings("host"))
    runner = LocalRunner(directory / "work", blobs, settings, unix_ms, key(1))
    await runner.clean()
    scheduler_settings = SchedulerSettings(frozenset({"ubuntu-latest"}), 4, settle_s=0, group_settle_s=0)
    harness = PeerHarness(scheduler=scheduler_settings, blobs=blobs, logs=logs, runner=runner)
    secret_store = ValueStores.in_directory(directory, unix_ms)
    submitter = Submitter(harness.replica, blobs, secret_store, ActionSources(), directory / "called", harness.key)
    files = {f"./{Path(FILE).parent}/{name}": text for name, text in case.files.items()}
    request = SubmitRequest(
        FILE,
        case.text,
        case.event,
        case.payload,
        case.inputs,
        git=GIT,
        secrets=case.secrets,
        variables=case.variables,
        files=files,
    )
    async with harness.start():
        submit = await submitter.build_op(request, None)
        id_ = await harness.peer.submit(submit)
        run = harness.replica.state.run(id_)
        assert run is not None
        with trio.fail_after(RUN_S_MAX):
            with harness.peer.changes.watch() as changes:
                while not run.is_over(harness.replica.state.authority):
                    await anext(changes)
        return _collect_outcome(harness, run, logs, id_)


def _collect_outcome(harness: PeerHarness, run: Run, logs: FileLogs, id_: RunId) -> RunOutcome:
    jobs: dict[str, str] = {}
    log_texts: dict[str, str] = {}
    for task in run.specs:
        view = run.get_view(task, harness.replica.state.authority)
        jobs[task] = str(get_effective_status(view))
        done = view.done
        if done is not None:
            jobs.update({report.id: report.status for report in done.op.jobs})
            path = logs.find_finished(id_, task, done.op.attempt)
            log_texts[task] = "" if path is None else path.read_text()
    return RunOutcome(run.get_status(harness.replica.state.authority), jobs, _extract_marked_lines(log_texts))


def _extract_marked_lines(logs: Mapping[str, str]) -> dict[str, list[str]]:
    """Group the marked lines by job. The log of a job that calls a workflow includes the lines of all called jobs."""
    lines_by_job: dict[str, list[str]] = {}
    for job, text in logs.items():
        for called_job, line in _MARKED_LINE.findall(text):
            lines_by_job.setdefault(called_job or job, []).append(line)
    return lines_by_job
