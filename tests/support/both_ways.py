"""Runs a workflow as `coterie workflow run` does, and as a coterie does that spreads its jobs: both must agree."""

import os
import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path

import trio

from coterie.cli.render.run_reporter import SilentShow
from coterie.cluster.requests import SubmitRequest
from coterie.cluster.runs.submitting import Submitter
from coterie.cluster.secrets.value_store import KeptValues
from coterie.local.performing import perform
from coterie.local.preparation import prepare
from coterie.local.request import RunRequest
from coterie.local.store.directories import LOGS
from coterie.local.store.run_file import KeptJob, KeptRun
from coterie.runner.actions.action_sources import ActionSources
from coterie.runner.jobs.job_runner import RunnerSettings, passed_environment
from coterie.runner.output.logs import FileLogs
from coterie.runner.runner import LocalRunner
from coterie.runner.runs.workflow_instance import NAME_SEPARATOR
from coterie.sandbox.isolation.isolation import IsolationSettings
from coterie.store.blobs import FileBlobs
from coterie.system.wall_clock import unix_ms
from coterie_protocols.clock.ops import RunId
from coterie_protocols.scheduling.run import Run, outcome
from coterie_protocols.scheduling.settings import SchedulerSettings
from protocols.building import key
from support.shell_doubles import Home

FILE = ".github/workflows/main.yml"
RUN_S_MAX = 120.0
SAID = "SAID "
"""The mark of printed lines that are compared."""
_SAYING = re.compile(rf"^\S+Z (?:(.+?) \| )?{SAID}(.*)$", re.MULTILINE)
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
class Case:
    """A workflow, and what its run is given. `files` are the workflows that it calls, by file name."""

    text: str
    event: str = "push"
    inputs: Mapping[str, str] = field(default_factory=dict[str, str])
    secrets: Mapping[str, str] = field(default_factory=dict[str, str])
    variables: Mapping[str, str] = field(default_factory=dict[str, str])
    files: Mapping[str, str] = field(default_factory=dict[str, str])

    @property
    def payload(self) -> Mapping[str, str]:
        """The payload of its event, so that nobody looks for it in a repository."""
        return {"ref": GIT["ref"], "after": GIT["sha"]} if self.event == "push" else {}


@dataclass(frozen=True)
class Ending:
    """The end of a run. `jobs` has the result of each as others see it, `said` the output of the steps."""

    status: str
    jobs: Mapping[str, str]
    said: Mapping[str, list[str]]


def run_alone(case: Case, folder: Path) -> Ending:
    """Runs the case as `coterie workflow run` does."""
    tree, kept = folder / "tree", folder / "run"
    (tree / FILE).parent.mkdir(parents=True)
    (kept / LOGS).mkdir(parents=True)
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
    run = KeptRun(kept, "1", request)
    status = perform(prepare(request, GIT, case.secrets, folder, print), run, SilentShow(), 4, print).status
    jobs = {job.id: _seen(job) for job in run.jobs.values()}
    logs = {job.id: (kept / LOGS / job.log).read_text() for job in run.jobs.values() if job.log}
    return Ending(status, jobs, _said(logs))


def _seen(job: KeptJob) -> str:
    """The clock does not tell of the jobs of a called workflow which of them may fail."""
    return "success" if job.tolerated and NAME_SEPARATOR not in job.id else job.status


def run_spread(case: Case, folder: Path) -> Ending:
    """Runs the case as a coterie does: every job is a task of its own, and the clock has the results."""
    return trio.run(_run_spread, case, folder)


async def _run_spread(case: Case, folder: Path) -> Ending:
    blobs, logs = FileBlobs(folder / "blobs", 10**8), FileLogs(folder / "logs", 10**7, unix_ms)
    settings = RunnerSettings("here", passed_environment(os.environ), isolation=IsolationSettings("host"))
    runner = LocalRunner(folder / "work", blobs, settings, unix_ms, key(1))
    await runner.clean()
    scheduling = SchedulerSettings(frozenset({"ubuntu-latest"}), 4, settle_s=0, group_settle_s=0)
    home = Home(scheduler=scheduling, blobs=blobs, logs=logs, runner=runner)
    values = KeptValues.below(folder, unix_ms)
    submitter = Submitter(home.replica, blobs, values, ActionSources(), folder / "called")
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
    async with home.up():
        submit = await submitter.submission(request, None)
        id_ = await home.peer.submit(submit)
        run = home.replica.state.run(id_)
        assert run is not None
        with trio.fail_after(RUN_S_MAX):
            with home.peer.changes.watch() as changes:
                while not run.is_over(home.replica.state.authority):
                    await anext(changes)
        return _ending(home, run, logs, id_)


def _ending(home: Home, run: Run, logs: FileLogs, id_: RunId) -> Ending:
    jobs: dict[str, str] = {}
    texts: dict[str, str] = {}
    for task in run.specs:
        view = run.view(task, home.replica.state.authority)
        jobs[task] = str(outcome(view))
        done = view.done
        if done is not None:
            jobs.update({report.id: report.status for report in done.op.jobs})
            path = logs.finished(id_, task, done.op.attempt)
            texts[task] = "" if path is None else path.read_text()
    return Ending(run.status(home.replica.state.authority), jobs, _said(texts))


def _said(logs: Mapping[str, str]) -> dict[str, list[str]]:
    """The marked lines by job. The log of a job that calls a workflow has those of all jobs there."""
    said: dict[str, list[str]] = {}
    for job, text in logs.items():
        for inner, line in _SAYING.findall(text):
            said.setdefault(inner or job, []).append(line)
    return said
