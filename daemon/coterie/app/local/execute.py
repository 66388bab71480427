"""Executes a prepared workflow until it finishes or the user interrupts it."""

import fcntl
import os
import platform
import signal
import sys
from collections.abc import Callable, Generator
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from itertools import count
from pathlib import Path
from tempfile import mkdtemp
from typing import TYPE_CHECKING, Final, NamedTuple

import trio

from coterie.actions.runner.jobs.contexts import JobAttempt
from coterie.actions.runner.jobs.feature_actions import FeatureAction
from coterie.actions.runner.jobs.job_outcome import JobOutcome
from coterie.actions.runner.jobs.job_runner import JobRunner
from coterie.actions.runner.jobs.runner_settings import RunnerSettings
from coterie.actions.runner.runs.run_machine import RunMachine
from coterie.actions.runner.runs.workflow_instance import MatrixJob, WorkflowInstance
from coterie.actions.runner.runs.workflow_run import RunExecutionRequest, WorkflowRun
from coterie.app.local.label_images import use_label_images
from coterie.app.local.local_artifact_store import LocalArtifactStore
from coterie.app.local.preparation import PreparedRun
from coterie.app.local.recorder import LocalRunRecorder, RunReporter
from coterie.app.local.resume import ReusableOutcomes
from coterie.app.local.standalone_settings import LocalLabels, load_standalone_settings
from coterie.app.local.store.run_file import SavedRun
from coterie.features import load_entries
from coterie.sandbox.isolation.isolation import RESTART_ADVICE
from coterie.sandbox.isolation.job_processes import Grace
from coterie.sandbox.isolation.probe_cache import ProbeCache
from coterie.sandbox.processes.process_calls import spawn_session
from coterie.sandbox.untrusted_files import remove_tree
from coterie.sandbox.workspace import TRASH_DIR
from coterie.source.git.origin_paths import list_origin_paths, may_have_local_origin
from coterie.system.disk import make_private_dir, translate_disk_errors
from coterie.system.machine import count_cpus
from coterie.system.wall_clock import unix_ms
from coterie_protocols.names import Cid, RunId, Status
from coterie_protocols.workflow.model import PlannedJob, Position, Step
from coterie_protocols.workflow.planning.run_options import matches_matrix

if TYPE_CHECKING:
    from coterie.node.ports.debugger import TerminalDebugger

GRACE: Final = Grace(interrupt_s=7.5, terminate_s=2.5)
"""The grace periods of GitHub's runner. They delay only the user, who can cut them short with Ctrl-C."""
_CLEANUP_SCRIPT: Final = """
import sys
from pathlib import Path
from coterie.sandbox.untrusted_files import remove_tree
for directory in sys.argv[1:]:
    remove_tree(Path(directory))
"""
CHECKOUT_ACTION: Final = "actions/checkout@v4"


class RunExit(NamedTuple):
    """The final status of a run, and whether the user interrupted it."""

    status: Status
    interrupted: bool


def execute_local_run(
    prepared: PreparedRun,
    run: SavedRun,
    reporter: RunReporter,
    jobs_max: int | None,
    on_warning: Callable[[str], None],
    debugger: "TerminalDebugger | None" = None,
) -> RunExit:
    """Run all jobs that have not succeeded yet. By default, one job runs per CPU at a time.

    The first Ctrl-C cancels the run, and the second kills it. `on_warning` is called for each file excluded from the
    source tree. Raise DiskFailed on a disk error, and KeyboardInterrupt if the run was killed.
    """
    settings = _build_settings(prepared, run, jobs_max or count_cpus())
    labels = LocalLabels(run.request.labels, settings.containers, run.request.as_act, settings.volumes)
    probe_cache = ProbeCache(prepared.state_dir / "isolation-trial")
    with lock_work_dir(prepared.state_dir / "local-work") as work:
        # `state_dir` is also the data directory of the user's daemon, whose images have a different size limit.
        settings = replace(settings, image_dir=work.with_name("images"))
        jobs = JobRunner(work, settings, defer_large_removals=True, probe_cache=probe_cache)
        machine = trio.run(_execute, prepared, run, reporter, jobs, labels, on_warning, debugger)
    status = _compute_status(machine, labels)
    run.record_status(status)
    if not machine.is_finished:
        raise KeyboardInterrupt
    from coterie.actions.runner.images.image_space import ImageSpace  # lazy: it would delay the first step

    trio.run(ImageSpace(jobs.image_dir, on_warning).trim_standalone)
    return RunExit(status, machine.top.cancelled is not None)


def _build_settings(prepared: PreparedRun, run: SavedRun, jobs_max: int) -> RunnerSettings:
    settings = load_standalone_settings()
    tree = Path(run.request.tree)
    origin_paths = list_origin_paths(tree) if may_have_local_origin(tree, prepared.workflow.submission.git) else ()
    isolation = replace(
        settings.isolation,
        level=run.request.isolation or settings.isolation.level,
        shown=(*settings.isolation.shown, *origin_paths),
    )
    return replace(
        settings, name=platform.node(), grace=GRACE, jobs_max=jobs_max, actions=prepared.sources, isolation=isolation
    )


async def _execute(
    prepared: PreparedRun,
    run: SavedRun,
    reporter: RunReporter,
    jobs: JobRunner,
    labels: LocalLabels,
    on_warning: Callable[[str], None],
    debugger: "TerminalDebugger | None",
) -> RunMachine:
    async with jobs.supervisors.hold():  # the fork server starts while the tree is packed
        source = _pack_source(prepared, run, on_warning)
        submission = await use_label_images(prepared.workflow.submission, jobs, on_warning)
        if submission is not prepared.workflow.submission:
            prepared = replace(prepared, workflow=WorkflowInstance(submission, prepared.workflow.values))
        work = build_run_work(prepared, run, source, labels)
        running = WorkflowRun(replace(work, debugger=debugger), jobs, LocalRunRecorder(run, reporter, unix_ms))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(_handle_signals, running, nursery.cancel_scope)
            if debugger is not None:
                nursery.start_soon(debugger.offer_jobs)
            isolation = await jobs.find_isolation()
            labels.sandbox_labels = isolation.labels
            if warning := isolation.problem or isolation.loss:
                on_warning(f"warning: {warning}\nfix: {isolation.remedy.replace(RESTART_ADVICE, '')}")
            await jobs.prepare_supervisor()
            await running.run()
            nursery.cancel_scope.cancel()
    in_order = sorted(running.machine.iter_jobs(), key=lambda job: job.order)
    run.jobs = {job.id: run.jobs[job.id] for job in in_order if job.id in run.jobs}
    return running.machine


def _compute_status(machine: RunMachine, labels: LocalLabels) -> Status:
    """Return the run's status. It is a failure if a job needs labels that this machine does not have."""
    status = machine.get_status() if machine.is_finished else "cancelled"
    if status != "cancelled" or machine.top.cancelled is not None:
        return status
    has_unmatched_labels = not labels.as_act and any(
        labels.explain_rejection(job.planned) for job in machine.iter_jobs() if job.outcome.status == "cancelled"
    )
    return "failure" if has_unmatched_labels else status


async def _handle_signals(run: WorkflowRun, cancel_scope: trio.CancelScope) -> None:
    with trio.open_signal_receiver(signal.SIGINT, signal.SIGTERM, signal.SIGHUP) as signals:
        count = 0
        async for _ in signals:
            count += 1
            if count > 1:
                cancel_scope.cancel()
                return
            run.cancel("cancelled by the user")


def build_run_work(
    prepared: PreparedRun, run: SavedRun, source: Path | None, labels: LocalLabels
) -> RunExecutionRequest:
    """Build the input of `WorkflowRun`."""
    request = run.request
    reusable = ReusableOutcomes(run)

    def find_known_outcome(job: MatrixJob) -> JobOutcome | None:
        if job.planned.call is None and (outcome := reusable.find_outcome(job)) is not None:
            return outcome
        return labels.find_rejected_outcome(job.planned)

    task = JobAttempt(RunId(run.id), "run", run.attempt, claim=Cid(f"{run.id}.{run.attempt}"))
    return RunExecutionRequest(
        task=task,
        workflow=prepared.workflow,
        source=source,
        store=LocalArtifactStore(run.directory, prepared.state_dir / "caches"),
        preset_outcome=find_known_outcome,
        is_selected=lambda job: matches_matrix(job, prepared.workflow.submission.options),
        adapt=lambda job: _add_checkout(job) if request.checked_out else job,
        find_feature_action=partial(_find_feature_action, run.directory),
    )


def _find_feature_action(run_dir: Path, key: str) -> FeatureAction | None:
    actions = load_entries(lambda feature: feature.local_actions.get(key, ""))
    return partial(actions[0], run_dir) if actions else None


def _pack_source(prepared: PreparedRun, run: SavedRun, on_warning: Callable[[str], None]) -> Path | None:
    """Archive the working tree and its history, or return None if no step can need it."""
    submission = prepared.workflow.submission
    uses_actions = any(job.call or any(step.uses for step in job.steps) for job in submission.plan.jobs)
    if not run.request.checked_out and not uses_actions:
        return None
    from coterie.source.home_directories import contains_home
    from coterie.source.tree import pack_for_run

    tar, tree = run.directory / "source.tar", Path(run.request.tree)
    if contains_home(tree):  # not refused, because the tree stays on this machine
        on_warning(f"jobs can read your home directory, because the source tree is all of {tree}")
    tar.unlink(missing_ok=True)  # left by an earlier attempt
    value_files = [Path(name) for name in run.request.value_files]
    for name in pack_for_run(tree, tar, submission.files.values(), False, value_files, event=submission.event):
        on_warning(f"excluded from the source tree: {name}")
    return tar


def _add_checkout(job: PlannedJob) -> PlannedJob:
    checkout = Step("__source_tree", Position(0, 0), name="Source tree", uses=CHECKOUT_ACTION)
    return replace(job, steps=(checkout, *job.steps))


@contextmanager
def lock_work_dir(parent_dir: Path) -> Generator[Path]:
    """Lock the first unused directory under `parent_dir`, and clear leftovers. Raise DiskFailed on a disk error."""
    with translate_disk_errors(parent_dir):
        make_private_dir(parent_dir)
        work_dir, lock = next(
            acquired for number in count(1) if (acquired := _try_lock(parent_dir / str(number))) is not None
        )
    try:
        if work_dir.exists():
            remove_tree(work_dir)
        yield work_dir
    finally:
        if (work_dir / TRASH_DIR).exists():
            _remove_in_background(work_dir / TRASH_DIR, parent_dir)
        os.close(lock)


def _remove_in_background(directory: Path, parent_dir: Path) -> None:
    """Delete large workspaces in a detached process, including any left by interrupted cleanups."""
    directory.rename(Path(mkdtemp(prefix=f"{TRASH_DIR}-", dir=parent_dir)) / directory.name)
    null_stdio = [(os.POSIX_SPAWN_OPEN, number, os.devnull, os.O_RDWR, 0) for number in range(3)]
    command = [sys.executable, "-I", "-c", _CLEANUP_SCRIPT, *map(str, parent_dir.glob(f"{TRASH_DIR}-*"))]
    spawn_session(command, os.environ, null_stdio)


def _try_lock(work_dir: Path) -> tuple[Path, int] | None:
    lock = os.open(work_dir.with_suffix(".lock"), os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        os.close(lock)
        return None
    return work_dir, lock
