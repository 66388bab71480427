"""Runs a prepared workflow to its end, or until the user has had enough of it."""

import fcntl
import os
import platform
import signal
import sys
from collections.abc import Callable, Generator, Mapping
from contextlib import contextmanager
from dataclasses import replace
from itertools import count
from pathlib import Path
from tempfile import mkdtemp
from typing import Final, NamedTuple

import trio

from coterie.local.local_artifact_store import LocalArtifactStore
from coterie.local.preparation import Prepared
from coterie.local.recorder import Recorder, Show
from coterie.local.resume import KeptOutcomes
from coterie.local.standalone_settings import Labels, standalone_settings
from coterie.local.store.run_file import KeptRun
from coterie.runner.jobs.contexts import JobAttempt
from coterie.runner.jobs.job import JobOutcome
from coterie.runner.jobs.job_runner import JobRunner, RunnerSettings
from coterie.runner.runs.run_machine import RunMachine
from coterie.runner.runs.workflow_instance import MatrixJob
from coterie.runner.runs.workflow_run import RunWork, WorkflowRun
from coterie.sandbox.isolation.job_processes import Grace
from coterie.sandbox.isolation.kept_trial import KeptTrial
from coterie.sandbox.untrusted_files import remove_tree
from coterie.sandbox.workspace import REMOVED
from coterie.system.disk import disk_errors
from coterie.system.wall_clock import unix_ms
from coterie_protocols.names import Cid, RunId, Status
from coterie_protocols.workflow.expressions import to_text
from coterie_protocols.workflow.model import PlannedJob, Position, Step

GRACE: Final = Grace(interrupt_s=7.5, terminate_s=2.5)
"""The pauses of GitHub's runner: nobody waits for this process but the user, who can end it at once."""
_REMOVE: Final = """
import sys
from pathlib import Path
from coterie.sandbox.untrusted_files import remove_tree
for folder in sys.argv[1:]:
    remove_tree(Path(folder))
"""
CHECKOUT: Final = "actions/checkout@v4"


class Ending(NamedTuple):
    """The status of a run, and whether the user ended it early."""

    status: Status
    interrupted: bool


def perform(prepared: Prepared, run: KeptRun, show: Show, jobs_max: int | None, say: Callable[[str], None]) -> Ending:
    """Runs all jobs that have not succeeded yet, one a CPU at a time. Ctrl-C once cancels the run, twice kills it.

    `say` hears what is left out of the source tree.

    Raises DiskFailed, and KeyboardInterrupt where it was killed.
    """
    settings = _settings(prepared, run, jobs_max or os.cpu_count() or 1)
    labels = Labels(run.request.labels, settings.containers, run.request.as_act)
    trial = KeptTrial(prepared.state / "isolation-trial")
    with work_place(prepared.state / "local-work") as work:
        jobs = JobRunner(work, settings, leaves_large=True, trial=trial)
        machine = trio.run(_perform, prepared, run, show, jobs, labels, say)
    status = _status(machine, labels)
    run.end(status)
    if not machine.over:
        raise KeyboardInterrupt
    return Ending(status, machine.top.cancelled is not None)


def _settings(prepared: Prepared, run: KeptRun, jobs_max: int) -> RunnerSettings:
    settings = standalone_settings()
    if run.request.isolation is not None:
        settings = replace(settings, isolation=replace(settings.isolation, level=run.request.isolation))
    return replace(settings, name=platform.node(), grace=GRACE, jobs_max=jobs_max, actions=prepared.sources)


async def _perform(
    prepared: Prepared, run: KeptRun, show: Show, jobs: JobRunner, labels: Labels, say: Callable[[str], None]
) -> RunMachine:
    work = run_work(prepared, run, _source(prepared, run, say), labels)
    running = WorkflowRun(work, jobs, Recorder(run, show, unix_ms))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(_obey_signals, running, nursery.cancel_scope)
        await running.run()
        nursery.cancel_scope.cancel()
    in_order = sorted(running.machine.jobs(), key=lambda job: job.order)
    run.jobs = {job.id: run.jobs[job.id] for job in in_order if job.id in run.jobs}
    return running.machine


def _status(machine: RunMachine, labels: Labels) -> Status:
    """The status of the run: a failure too if a job asked for labels that nobody serves here."""
    status = machine.status() if machine.over else "cancelled"
    if status != "cancelled" or machine.top.cancelled is not None:
        return status
    unserved = not labels.as_act and any(labels.refusal(job.planned) for job in machine.jobs())
    return "failure" if unserved else status


async def _obey_signals(run: WorkflowRun, everything: trio.CancelScope) -> None:
    with trio.open_signal_receiver(signal.SIGINT, signal.SIGTERM, signal.SIGHUP) as signals:
        count = 0
        async for _ in signals:
            count += 1
            if count > 1:
                everything.cancel()
                return
            run.cancel("you cancelled it")


def run_work(prepared: Prepared, run: KeptRun, source: Path | None, labels: Labels) -> RunWork:
    """Describes the run for `WorkflowRun`."""
    request = run.request
    kept = KeptOutcomes(run)

    def known(job: MatrixJob) -> JobOutcome | None:
        if job.planned.call is None and (outcome := kept.of(job)) is not None:
            return outcome
        return labels.outcome(job.planned)

    task = JobAttempt(RunId(run.id), "run", run.attempt, claim=Cid(f"{run.id}.{run.attempt}"))
    return RunWork(
        task=task,
        workflow=prepared.workflow,
        source=source,
        store=LocalArtifactStore(run.folder, prepared.state / "caches"),
        known=known,
        chosen=lambda job: _chosen(job, request.matrix),
        adapt=lambda job: _adapted(job, request.env, request.checked_out),
    )


def _source(prepared: Prepared, run: KeptRun, say: Callable[[str], None]) -> Path | None:
    """The source tree as it lies now, with its history, where any step may ask for it."""
    workflows = prepared.workflow.submission.files.values()
    if not run.request.checked_out and not any("uses:" in text for text in workflows):
        return None
    from coterie.source.tree import pack_for_run

    tar, tree = run.folder / "source.tar", Path(run.request.tree)
    tar.unlink(missing_ok=True)  # of an earlier attempt
    for name in pack_for_run(tree, tar, "\n".join(workflows), for_others=False):
        say(f"left out of the source tree: {name}")
    return tar


def _chosen(job: PlannedJob, matrix: Mapping[str, tuple[str, ...]]) -> bool:
    """Has the job one of the values that were asked for, of every key that it has?"""
    values = {key.lower(): to_text(value) for key, value in job.matrix.items()}
    return all(values[key.lower()] in allowed for key, allowed in matrix.items() if key.lower() in values)


def _adapted(job: PlannedJob, env: Mapping[str, str], checked_out: bool) -> PlannedJob:
    given = {name: value.replace("${{", "${{ '${{' }}") for name, value in env.items()}
    steps = job.steps
    if checked_out:
        steps = (Step("__source_tree", Position(0, 0), name="Source tree", uses=CHECKOUT), *steps)
    return replace(job, env={**job.env, **given}, steps=steps)


@contextmanager
def work_place(top: Path) -> Generator[Path]:
    """The first folder below `top` that no other run has now, without what a killed one left. Raises DiskFailed."""
    with disk_errors(top):
        top.mkdir(parents=True, exist_ok=True, mode=0o700)
        place, lock = next(found for number in count(1) if (found := _take(top / str(number))) is not None)
    try:
        if place.exists():
            remove_tree(place)
        yield place
    finally:
        if (place / REMOVED).exists():
            _remove_behind(place / REMOVED, top)
        os.close(lock)


def _remove_behind(folder: Path, top: Path) -> None:
    """Has another process remove large workspaces, and what such processes left that were killed: nobody waits."""
    folder.rename(Path(mkdtemp(prefix=f"{REMOVED}-", dir=top)) / folder.name)
    nowhere = [(os.POSIX_SPAWN_OPEN, number, os.devnull, os.O_RDWR, 0) for number in range(3)]
    command = [sys.executable, "-I", "-c", _REMOVE, *map(str, top.glob(f"{REMOVED}-*"))]
    os.posix_spawn(sys.executable, command, os.environ, file_actions=nowhere, setsid=True)


def _take(place: Path) -> tuple[Path, int] | None:
    lock = os.open(place.with_suffix(".lock"), os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        os.close(lock)
        return None
    return place, lock
