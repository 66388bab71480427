"""Checks that a shard which was told to skip files has run its share, and otherwise has its job repeated.

The job is repeated as a new attempt. In the used workspace, a step could pass or fail because of its own leftovers.
"""

from collections.abc import AsyncGenerator, Iterable
from contextlib import asynccontextmanager
from dataclasses import replace

import trio

from coterie.actions.runner.jobs.job_outcome import JobOutcome
from coterie.actions.runner.jobs.job_state import JobRuntimeState
from coterie.actions.runner.steps.step_use import JobStepFailed
from coterie.sandbox.untrusted_files import open_guarded
from coterie.sandbox.workspace import Workspace
from coterie_protocols.workflow.planning.splits import Shard, explain_missing_share


@asynccontextmanager
async def check_share(job: JobRuntimeState, shard: Shard) -> AsyncGenerator[None]:
    """Check the reports of the step that runs within the block."""
    existing = await find_existing_files(job.config.workspace, shard.own)
    job.missing_share = "the shard's test step did not finish"
    try:
        yield
    except JobStepFailed:
        await _check_reports(job, shard, existing, has_failed=True)
        raise
    await _check_reports(job, shard, existing, has_failed=False)


async def _check_reports(job: JobRuntimeState, shard: Shard, existing: set[str], *, has_failed: bool) -> None:
    existing = existing | await find_existing_files(job.config.workspace, shard.own)  # the step may generate tests
    tests = await trio.to_thread.run_sync(job.reports.collect, job.masker, abandon_on_cancel=True)
    job.missing_share = job.masker.mask(explain_missing_share(shard, existing, tests))
    if (tests and tests.failed) or job.progress != "success":
        return
    if has_failed and not job.missing_share:  # a script may start the runner again for a directory without own files
        job.missing_share = "the shard's test step failed, but none of its tests did"
    if job.missing_share:
        # Later steps must neither publish an untested commit nor report a failure. Those that clean up still run.
        job.cancel(job.missing_share)


def require_share(job: JobRuntimeState, outcome: JobOutcome) -> JobOutcome:
    """Return the outcome of a finished job whose share is missing. A failure or a cancellation stands."""
    was_stopped_by_check = outcome.status == "cancelled" and outcome.reason == job.missing_share
    if was_stopped_by_check and outcome.tests and outcome.tests.failed:  # in a step with `always()`
        return replace(outcome, status="failure")
    if not was_stopped_by_check and outcome.status != "success":
        return outcome
    reason = f"{job.missing_share}, so the job runs again and skips nothing"
    job.write(f"##[notice]This attempt does not count: {reason}.")
    return JobOutcome("cancelled", reason, must_repeat=True)


async def find_existing_files(workspace: Workspace, paths: Iterable[str]) -> set[str]:
    def find() -> set[str]:
        root = workspace.root.parent.resolve() / workspace.root.name
        found: set[str] = set()
        for path in paths:
            if file := open_guarded(workspace.source / path, root):
                file.close()
                found.add(path)
        return found

    return await trio.to_thread.run_sync(find, abandon_on_cancel=True)
