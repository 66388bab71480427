"""Run one engine step, or a whole workflow, as a step of a job: `python -m coterie.engine.remote_step`.

The work is described by the run's event, a file with the results of dependencies, and environment variables set by the
runner (see `distributed/job.py`). The outcome is reported through step outputs.

Exit codes: 0 if completed or skipped, 1 if failed, 143 if stopped, or the UserError's code if the work could not start.
"""

import gc
import os
import signal
import sys
from dataclasses import replace
from pathlib import Path
from typing import Any, Final, cast

import anyio

from coterie.engine.distributed.job import JobAssignment, StepReport, read_assignment
from coterie.engine.distributed.job_engine import run_step, run_workflow
from coterie.engine.distributed.maps import gather_results, list_items
from coterie.engine.distributed.payload import WORKFLOW_JOB_ID
from coterie.engine.distributed.stored_results import store_result
from coterie.engine.functions.archives import store_files
from coterie.engine.text_cuts import CUTS
from coterie.formats.failure_summary import CAUSE_TITLE
from coterie.generated.runner_commands import format_workflow_command, print_line, write_outputs
from coterie.system.exception_groups import flatten_exceptions
from coterie_protocols.errors import UserError

FAILED: Final = 1
TERMINATED: Final = 128 + signal.SIGTERM


def main() -> int:
    """Run the work and return the exit code."""
    # The engine writes UTF-8 regardless of the peer's locale, and the runner reads output line by line.
    cast("Any", sys.stdout).reconfigure(encoding="utf-8", errors="backslashreplace", line_buffering=True)
    try:
        work = read_assignment(os.environ, Path.cwd())
    except UserError as error:
        _print_cause(_describe(error))
        return error.exit_code
    for value in work.env.values():
        CUTS.keep_whole(value)
    failure_code = FAILED
    try:
        report = anyio.run(_execute, work)
    except* (UserError, OSError) as errors:
        cause = next(iter(flatten_exceptions(errors)))
        report = StepReport("failed", error=_describe(cause))
        if isinstance(cause, UserError):
            failure_code = cause.exit_code
    if report.error:
        _print_cause(report.error)
    report.write(work.output)
    if report.state == "cancelled":
        return TERMINATED
    return 0 if report.ok else failure_code


def _describe(error: BaseException) -> str:
    return error.describe() if isinstance(error, UserError) else str(error)


def _print_cause(text: str) -> None:
    print_line(format_workflow_command(f"error title={CAUSE_TITLE}", text))


async def _execute(work: JobAssignment) -> StepReport:
    first_step = next(step.id for step in work.spec.steps if not step.needs)
    if work.options is not None and work.step in ("", first_step):
        write_outputs(work.output, {"returns": work.options.returns})
    report = StepReport("cancelled")
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(_stop_on_signal, tasks.cancel_scope)
        report = _fit_result(await _run_role(work), work)
        tasks.cancel_scope.cancel()
    return report


async def _run_role(work: JobAssignment) -> StepReport:
    match work.role:
        case "divide":
            return await list_items(work)
        case "gather":
            return gather_results(work)
        case _ if not work.step:
            return await run_workflow(work)
        case _:
            report = await run_step(work)
            store_files(work.outbox)
            return report


def _fit_result(report: StepReport, work: JobAssignment) -> StepReport:
    """Move a result that is too large for the job's outputs to an artifact, if the run's jobs can read that."""
    if work.options is None or report.fits_in_outputs:
        return report.enforce_size_limit(f"step '{work.step}'" if work.step else f"workflow {work.spec.id}")
    artifact = f"{work.step or WORKFLOW_JOB_ID}.result"
    store_result(artifact, (report.value or report.result).encode())
    return replace(report, result="", value="", other_outputs={"artifact": artifact})


async def _stop_on_signal(scope: anyio.CancelScope) -> None:
    """Cancel on a signal, so that steps can stop gracefully before the runner kills the process."""
    with anyio.open_signal_receiver(signal.SIGTERM, signal.SIGINT) as signals:
        async for _ in signals:
            scope.cancel()


if __name__ == "__main__":
    gc.freeze()  # otherwise, each collection and the exit would traverse all modules
    sys.exit(main())
