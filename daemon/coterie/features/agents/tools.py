"""The MCP tools. Each returns a short text that suggests the next call.

The docstrings are the tool descriptions. Keep them concise: they use the agent's context in every conversation.
"""

from collections.abc import Callable
from contextlib import suppress
from time import monotonic
from typing import Annotated, Final

from pydantic import Field

from coterie.cli.render.formatting import shorten_run_id
from coterie.cli.runs.explain import explain_run as explain_jobs
from coterie.cli.runs.paused_jobs import list_pauses
from coterie.cli.runs.reasons import explain_commit
from coterie.cli.runs.targets import find_run_to_explain, find_run_with, find_target, is_execution
from coterie.cli.workflow.pause_options import build_pause_field
from coterie.client.calls.client import Client, find_client
from coterie.cluster.diagnosis.waiting import is_waiting_for_approval
from coterie.features.agents.artifacts import list_artifacts, read_artifact
from coterie.features.agents.commands import deliver_branches, read_results, start_command
from coterie.features.agents.debugging import resume_job, run_in_job
from coterie.features.agents.logs import read_log_excerpt
from coterie.features.agents.quoting import format_call, quote_lines, quote_name, quote_text, take_last_lines
from coterie.features.agents.reports import (
    FINISHED_STATUSES,
    format_coterie_report,
    format_repository_report,
    format_run_line,
    format_run_report,
)
from coterie.features.agents.submission import InputValue, submit_workflow
from coterie.formats.documents import RunDocument, RunOrExecutionDocument
from coterie_protocols.errors import UserError
from coterie_protocols.scheduling.claims.workers import TASK_EVENT

WAIT_S: Final = 45
"""The default wait. Many agents time out a call after one minute."""
WAIT_S_MAX: Final = 600
RUNS_SCANNED_MAX: Final = 1000
JOBS_LISTED_MAX: Final = 20

RunArgument = Annotated[str, Field(description="Run ID, number or `last`")]
DebugArgument = Annotated[bool, Field(description="Pause failed jobs, for run_in_job")]
JobArgument = Annotated[str, Field(description="Job ID")]


def run_workflow(
    workflow: Annotated[str, Field(description="Workflow file path, or YAML text")],
    inputs: dict[str, InputValue] | None = None,
    event: Annotated[str, Field(description="Default: push, else workflow_dispatch")] = "",
    debug: DebugArgument = False,
) -> str:
    """Start a GitHub Actions workflow on the coterie, using the file's working tree including uncommitted changes.
    Returns immediately.
    """
    run = submit_workflow(find_client(None), workflow, inputs or {}, event, debug)
    jobs = ", ".join(quote_name(job["id"]) for job in run["jobs"][:JOBS_LISTED_MAX])
    return f"{format_run_line(run)}\njobs: {jobs}\nnext: {format_call('wait_for_run', run=shorten_run_id(run['run']))}"


def run_command(
    command: Annotated[list[str], Field(min_length=1, description="Program and arguments. {} stands for the item")],
    items: Annotated[list[str] | None, Field(description="Run once for each")] = None,
    branch: Annotated[str, Field(description="Prefix for create_branches")] = "",
    setup: Annotated[str, Field(description="Shell command that runs first")] = "",
    secrets: Annotated[list[str] | None, Field(description="Names of variables")] = None,
    on: Annotated[str, Field(description="Required labels, separated by commas")] = "",
    timeout: Annotated[str, Field(description="For each try, such as 30m")] = "",
) -> str:
    """Start a command on the coterie, in a copy of the current project. Returns immediately."""
    values = {"--branch": branch, "--setup": setup, "--on": on, "--timeout": timeout}
    options = [f"{name}={value}" for name, value in values.items() if value]
    options += (f"--secret={name}" for name in secrets or ())
    return start_command(find_client(None), command, items, options)


def get_results(
    run: RunArgument,
    item: Annotated[int, Field(ge=0, description="Show this item's output")] = 0,
    after: Annotated[int, Field(ge=0, description="List the items after this one")] = 0,
) -> str:
    """Show a command's output, or the result of each of its items."""
    return read_results(*_resolve_run(run), item, after)


def create_branches(run: RunArgument, branch: Annotated[str, Field(description="Prefix")]) -> str:
    """After run_command with `branch` has ended, commit each item's change to the local branch PREFIX/N."""
    return deliver_branches(*_resolve_run(run), branch)


def wait_for_run(run: RunArgument, seconds: Annotated[int, Field(ge=0, le=WAIT_S_MAX)] = WAIT_S) -> str:
    """Wait up to `seconds` for a run to finish, pause or need approval, then report as get_run does."""
    client, run_document = _resolve_run(run)
    deadline = monotonic() + seconds
    with suppress(TimeoutError):
        if run_document["status"] not in FINISHED_STATUSES:
            for event, document in client.events(run_document["run"], seconds):
                run_document = document if event == "run" else run_document
                if (
                    run_document["status"] in FINISHED_STATUSES
                    or is_waiting_for_approval(run_document)
                    or list_pauses(run_document)
                    or monotonic() > deadline
                ):
                    break
    return format_run_report(client, run_document)


def get_run(run: RunArgument) -> str:
    """Show a run and its jobs, with failed and flaky tests, failed steps, errors and the commits that broke it."""
    return format_run_report(*_resolve_run(run))


def list_runs(
    status: Annotated[str, Field(description="queued, running, success, failure or cancelled")] = "",
    workflow: Annotated[str, Field(description="Substring of the workflow name")] = "",
    limit: Annotated[int, Field(ge=1, le=100)] = 10,
) -> str:
    """List runs, newest first."""
    runs = find_client(None).runs(RUNS_SCANNED_MAX)["runs"]
    matches = [
        run
        for run in runs
        if run["event"] != TASK_EVENT
        and status in ("", run["status"])
        and workflow.casefold() in run["workflow"].casefold()
    ]
    if not matches:
        return (
            "no matching runs"
            if status or workflow
            else f"no runs yet; next: {format_call('run_workflow', workflow='ci.yml')}"
        )
    overflow = [f"and {len(matches) - limit} older runs"] if len(matches) > limit else []
    return "\n".join(
        [
            *map(format_run_line, matches[:limit]),
            *overflow,
            f"next: {format_call('get_run', run=shorten_run_id(matches[0]['run']))}",
        ]
    )


def get_logs(
    run: RunArgument,
    job: Annotated[str, Field(description="Default: a command's messages, or the first failed job")] = "",
    lines: Annotated[int, Field(ge=1, le=500)] = 100,
    search: Annotated[str, Field(description="Only lines containing this text")] = "",
    before: Annotated[int, Field(ge=0, description="Only lines before this line number")] = 0,
) -> str:
    """Show the last lines of a job's log."""
    return read_log_excerpt(*_resolve_run(run), job, lines, search, before)


def explain_run(run: RunArgument, job: JobArgument = "") -> str:
    """Explain why jobs are waiting, were skipped or failed. Given a commit or `#PR`, why workflows did not start."""
    try:
        client, target = find_run_to_explain(find_client(None), run)
        run_document = _require_run(target)
    except UserError as error:
        return "\n".join(take_last_lines(quote_lines(explain_commit(find_client(None), run, error).format_lines())))
    steps = explain_jobs(run_document, client.members(), job or None)["steps"]
    lines = [
        line
        for step in steps[:JOBS_LISTED_MAX]
        for line in (f"job {quote_name(step['step'])}: {step['state']}, because", *quote_text(step["why"]))
    ]
    overflow = [f"and {len(steps) - JOBS_LISTED_MAX} more jobs"] if len(steps) > JOBS_LISTED_MAX else []
    return "\n".join([*lines, *overflow] or ["every job succeeded on its first attempt"])


def rerun(
    run: RunArgument,
    job: Annotated[str, Field(description="Only this job and its dependents")] = "",
    everything: Annotated[bool, Field(description="Also rerun successful jobs")] = False,
    debug: DebugArgument = False,
) -> str:
    """Rerun the failed jobs of a finished run with the same files. If files changed, use run_workflow."""
    client = find_client(None)
    run_document = _require_run(find_target(client, run))
    failed = not job and not everything and run_document["placement"] == "job"
    request: dict[str, object] = {"failed": failed, "job": job or None, "secrets": {}, **build_pause_field(debug, None)}
    new_run = client.rerun(run_document["run"], request)
    warnings = [line for warning in new_run.get("warnings", ()) for line in quote_text(f"warning: {warning}")]
    wait = format_call("wait_for_run", run=shorten_run_id(new_run["run"]))
    return "\n".join((format_run_line(new_run), *warnings, f"next: {wait}"))


def cancel_run(run: RunArgument, reason: str = "") -> str:
    """Cancel a run."""
    client = find_client(None)
    run_document = _require_run(find_target(client, run))
    return format_run_line(client.cancel(run_document["run"], reason))


def get_artifact(
    run: RunArgument,
    name: Annotated[str, Field(description="Default: list the artifacts")] = "",
    file: Annotated[str, Field(description="Text file in the artifact to show")] = "",
) -> str:
    """List a run's artifacts, list the files in an artifact, or show one text file."""
    client, run_document = _resolve_run(run)
    return read_artifact(client, run_document, name, file) if name else list_artifacts(client, run_document)


def get_status() -> str:
    """Show the coterie's machines, their labels and free slots, and problems on this machine."""
    return format_coterie_report(find_client(None))


def get_repository(repository: str = "") -> str:
    """Show what is deployed where, and the trends of queue and run times."""
    return format_repository_report(find_client(None), repository)


READ_ONLY_TOOLS: Final[tuple[Callable[..., str], ...]] = (
    wait_for_run,
    get_run,
    get_results,
    get_logs,
    explain_run,
    list_runs,
    get_artifact,
    get_status,
    get_repository,
)
MUTATING_TOOLS: Final[tuple[Callable[..., str], ...]] = (
    run_workflow,
    run_command,
    create_branches,
    rerun,
    cancel_run,
    run_in_job,
    resume_job,
)


def _resolve_run(name: str) -> tuple[Client, RunDocument]:
    """Find a coterie run or a local run saved by `coterie run`. Return the client that serves it, and the run."""
    client, run_document = find_run_with(find_client(None), name)
    return client, _require_run(run_document)


def _require_run(run_document: RunOrExecutionDocument) -> RunDocument:
    if is_execution(run_document):
        raise UserError(
            f"{run_document['id']} is a local engine execution, which these tools do not support",
            f"inspect it with: coterie status {run_document['id']}",
        )
    return run_document
