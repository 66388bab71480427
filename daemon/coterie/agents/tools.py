"""The tools that agents have for the runs of a coterie. Each answers with a short text that names the next call.

The docstrings are what an agent reads of a tool, and cost it their length in every conversation.
"""

from collections.abc import Callable
from contextlib import suppress
from time import monotonic
from typing import Annotated, Final

from pydantic import Field

from coterie.agents.artifact_reading import list_artifacts, read_artifact
from coterie.agents.log_reading import log_part
from coterie.agents.quoting import call, named, quoted_text
from coterie.agents.reports import ENDED, coterie_report, run_line, run_report
from coterie.agents.submitting import Value, submit_workflow
from coterie.cli.render.formatting import short_run
from coterie.cli.workflow.explain import explain_run as explain_jobs
from coterie.cli.workflow.targets import find_run_with, find_target, is_execution
from coterie.client.calls.client import Client, find_client
from coterie.cluster.diagnosis.waiting import is_waiting_for_approval
from coterie.formats.documents import RunDocument, RunOrExecutionDocument
from coterie_protocols.errors import UserError
from coterie_protocols.scheduling.workers import TASK_EVENT

WAIT_S: Final = 45
"""Many agents give up a call after a minute."""
WAIT_S_MAX: Final = 600
RUNS_LOOKED_THROUGH: Final = 1000
EXPLAINED_MAX: Final = 20

Run = Annotated[str, Field(description="Id, its beginning, or `last`")]
Job = Annotated[str, Field(description="Id of a job")]


def run_workflow(
    workflow: Annotated[str, Field(description="Path of a workflow file, or its text")],
    inputs: dict[str, Value] | None = None,
    event: Annotated[str, Field(description="Default: push, else workflow_dispatch")] = "",
) -> str:
    """Runs a GitHub Actions workflow on the coterie's machines, with the files around it as they are now, uncommitted
    changes too. Returns at once."""
    run = submit_workflow(find_client(None), workflow, inputs or {}, event)
    jobs = ", ".join(named(job["id"]) for job in run["jobs"][:EXPLAINED_MAX])
    return f"{run_line(run)}\njobs: {jobs}\nnext: {call('wait_for_run', run=short_run(run['run']))}"


def wait_for_run(run: Run, seconds: Annotated[int, Field(ge=0, le=WAIT_S_MAX)] = WAIT_S) -> str:
    """Waits for the end of a run, and tells what became of it as get_run does."""
    client, found = _seen(run)
    until = monotonic() + seconds
    with suppress(TimeoutError):
        if found["status"] not in ENDED:
            for event, document in client.events(found["run"], seconds):
                found = document if event == "run" else found
                if found["status"] in ENDED or is_waiting_for_approval(found) or monotonic() > until:
                    break
    return run_report(client, found)


def get_run(run: Run) -> str:
    """Shows a run and its jobs; of failed ones the failed step, its last lines, and errors with files and lines."""
    return run_report(*_seen(run))


def list_runs(
    status: Annotated[str, Field(description="queued, running, success, failure or cancelled")] = "",
    workflow: Annotated[str, Field(description="Part of its name")] = "",
    limit: Annotated[int, Field(ge=1, le=100)] = 10,
) -> str:
    """Lists runs, the newest first."""
    runs = find_client(None).runs(RUNS_LOOKED_THROUGH)["runs"]
    found = [
        run
        for run in runs
        if run["event"] != TASK_EVENT
        and status in ("", run["status"])
        and workflow.casefold() in run["workflow"].casefold()
    ]
    if not found:
        return "no such run" if status or workflow else f"no runs yet; next: {call('run_workflow', workflow='ci.yml')}"
    more = [f"and {len(found) - limit} older ones"] if len(found) > limit else []
    return "\n".join([*map(run_line, found[:limit]), *more, f"next: {call('get_run', run=short_run(found[0]['run']))}"])


def get_logs(
    run: Run,
    job: Annotated[str, Field(description="Default: the first that failed")] = "",
    lines: Annotated[int, Field(ge=1, le=500)] = 100,
    search: Annotated[str, Field(description="Only lines with this text")] = "",
    before: Annotated[int, Field(ge=0, description="Only lines above this number")] = 0,
) -> str:
    """Shows the last lines that a job printed."""
    return log_part(*_seen(run), job, lines, search, before)


def explain_run(run: Run, job: Job = "") -> str:
    """Tells why jobs wait, were skipped or failed."""
    client, found = _seen(run)
    steps = explain_jobs(found, client.members(), job or None)["steps"]
    lines = [
        line
        for step in steps[:EXPLAINED_MAX]
        for line in (f"job {named(step['step'])}: {step['state']}, because", *quoted_text(step["why"]))
    ]
    more = [f"and {len(steps) - EXPLAINED_MAX} more jobs"] if len(steps) > EXPLAINED_MAX else []
    return "\n".join([*lines, *more] or ["every job succeeded at its first try"])


def rerun(
    run: Run,
    job: Annotated[str, Field(description="Only this job, and what depends on it")] = "",
    everything: Annotated[bool, Field(description="Also what succeeded")] = False,
) -> str:
    """Runs again what failed in an ended run, with the same files. After a change of files use run_workflow."""
    client = find_client(None)
    found = _of_coterie(find_target(client, run))
    failed = not job and not everything and found["placement"] == "job"
    again = client.rerun(found["run"], {"failed": failed, "job": job or None, "secrets": {}})
    return f"{run_line(again)}\nnext: {call('wait_for_run', run=short_run(again['run']))}"


def cancel_run(run: Run, reason: str = "") -> str:
    """Stops a run."""
    client = find_client(None)
    found = _of_coterie(find_target(client, run))
    return run_line(client.cancel(found["run"], reason))


def get_artifact(
    run: Run,
    name: Annotated[str, Field(description="Default: list the artifacts")] = "",
    file: Annotated[str, Field(description="Show this text file in it")] = "",
) -> str:
    """Lists the artifacts of a run, the files in one, or shows a text file."""
    client, found = _seen(run)
    return read_artifact(client, found, name, file) if name else list_artifacts(client, found)


def get_status() -> str:
    """Shows the machines of the coterie, their labels and free slots, and what is wrong with this one."""
    return coterie_report(find_client(None))


READING: Final[tuple[Callable[..., str], ...]] = (
    wait_for_run,
    get_run,
    get_logs,
    explain_run,
    list_runs,
    get_artifact,
    get_status,
)
ACTING: Final[tuple[Callable[..., str], ...]] = (run_workflow, rerun, cancel_run)


def _seen(name: str) -> tuple[Client, RunDocument]:
    """A run of the coterie, or one that `coterie run` kept here, and whom to ask about it."""
    client, found = find_run_with(find_client(None), name)
    return client, _of_coterie(found)


def _of_coterie(found: RunOrExecutionDocument) -> RunDocument:
    if is_execution(found):
        raise UserError(
            f"{found['id']} is an execution of this machine's engine, for which there is no tool",
            f"look at it by the command: coterie workflow status {found['id']}",
        )
    return found
