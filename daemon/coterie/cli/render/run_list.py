"""The text output of `coterie list`."""

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Final, NamedTuple, cast

from coterie.cli.render.execution_table import format_step_progress
from coterie.cli.render.formatting import (
    format_age,
    format_count,
    format_duration,
    format_run_time,
    get_run_conclusion,
    list_shown_jobs,
    name_job,
    seconds_between,
    shorten_run_id,
)
from coterie.cli.render.output import colorize, format_status, get_terminal_width, print_table
from coterie.cli.render.terminal_text import flatten_line, pad_to_width, truncate_middle, visible_width, wrap_words
from coterie.formats.documents import ExecutionDocument, RunDocument, RunOrExecutionDocument, RunRowDocument
from coterie.formats.failure_summary import explain_step_failure
from coterie.formats.short_names import name_run
from coterie_protocols.results import QUORUM_WAIT, get_conclusion

if TYPE_CHECKING:
    from coterie.app.local.store.views import LocalRunDocument, LocalSource

TABLE_WIDTH_MIN: Final = 140
"""In a narrower terminal, each run takes two lines."""
TITLE_WIDTH_MIN: Final = 12
_UNFINISHED: Final = ("waiting", "queued", "running")


class ListedRun(NamedTuple):
    """A run or an execution. Each field is a column, and `submitted` is an RFC 3339 time."""

    run: str
    kind: str
    status: str
    workflow: str
    repository: str = ""
    branch: str = ""
    title: str = ""
    actor: str = ""
    event: str = ""
    done: str = ""
    items: str = ""
    submitted: str = ""
    duration: str = ""
    failure: str = ""


def _is_command_or_map(row: RunRowDocument) -> bool:
    return row.get("kind", "workflow") != "workflow"


def _get_kind(row: RunRowDocument) -> str:
    if row["is_debug"]:
        return "debug"
    if _is_command_or_map(row):
        return "run"
    return "shadow" if row["is_shadow"] else "trial" if row["is_trial"] else "run"


def format_run_name(row: RunRowDocument) -> str:
    """Return a name such as `CI #42` or `CI #42, shadow run`."""
    kind = _get_kind(row)
    return name_run(row["workflow"], row["run_number"]) + ("" if kind == "run" else f", {kind} run")


def describe_row(row: RunRowDocument) -> ListedRun:
    """Describe a run of the coterie."""
    counts = row["shown_jobs"] or row["jobs"]
    total, attempt, failure = sum(counts.values()), row["run_attempt"], row["failure"]
    branch = f"{row['head_branch']} #{row['pull_request']}".strip() if row["pull_request"] else row["branch"]
    why = row["why"] or ""
    listed = ListedRun(
        shorten_run_id(row["run"]),
        _get_kind(row),
        format_status("waiting for approval" if row["awaits_approval"] else get_conclusion(row["status"], row["jobs"]))
        + (" (provisional)" if row["is_provisional"] else "")
        + _format_late_cancel(row),
        name_run(row["workflow"], row["run_number"]) + (f" (attempt {attempt})" if attempt > 1 else ""),
        row["repository"],
        branch or row["tag"],
        row["title"],
        row["person"] or row["actor"] or ("" if row["is_automatic"] else row["submitter"]),
        row["event"],
        "" if row["items"] else _format_progress(total - sum(counts.get(name, 0) for name in _UNFINISHED), total),
        row["items"],
        row["submitted_at"],
        format_duration(seconds_between(row["submitted_at"], row["ended_at"])),
        f"{failure['job_name'] or failure['job']}: {failure['message']}"
        if failure
        else (why if why.startswith(QUORUM_WAIT) else row["obsolete_reason"]),
    )
    if _is_command_or_map(row):
        return listed._replace(title="", event="", done="", failure=failure["message"] if failure else listed.failure)
    return listed


def _format_late_cancel(row: RunRowDocument) -> str:
    if not (name := row["cancelled_by"]) or row["status"] != "success":
        return ""
    return flatten_line(f" (cancelled too late by {name} {format_age(row['cancelled_at'])})")


def describe_failure(run: RunDocument, row: RunRowDocument | None) -> dict[str, str]:
    """Return the keys `failure` and `brief_failure` for a run of the coterie, worded like those of a local run."""
    if row is None or not (failure := row["failure"]):
        return {"failure": "", "brief_failure": ""}
    has_failed = any(job["id"] == failure["job"] and job["status"] == "failure" for job in run["jobs"])
    message = failure["message"]
    if has_failed and failure["step"]:  # a timeout is not the fault of the step that it interrupted
        message = explain_step_failure(failure["step"], message, "")
    return {"failure": f"{failure['job']}: {message}", "brief_failure": f"{failure['job']}: {failure['message']}"}


def get_local_source(document: RunOrExecutionDocument) -> "LocalSource | None":
    """Return the work tree and commit of a local run, or None for other runs and for executions."""
    return cast("LocalRunDocument", document)["source"] if "folder" in document and "run" in document else None


def describe_run(run: RunDocument) -> ListedRun:
    """Describe a local run, or a run of a daemon that is too old to have summaries."""
    jobs = list_shown_jobs(run)
    finished = sum(job["status"] not in _UNFINISHED for job in jobs)
    listed = ListedRun(
        shorten_run_id(run["run"]),
        "local" if "folder" in run else "run",
        format_status(get_run_conclusion(run)),
        run["workflow"],
        event=run["event"],
        done=_format_progress(finished, len(jobs)),
        submitted=run["submitted_at"],
        duration=format_duration(seconds_between(run["submitted_at"], run["ended_at"])),
    )
    if (source := get_local_source(run)) is None:
        return listed
    failure = cast("LocalRunDocument", run)["brief_failure"]
    culprit = next((job for job in run["jobs"] if failure.startswith(f"{job['id']}: ")), None)
    return listed._replace(
        workflow=name_run(run["workflow"], cast("LocalRunDocument", run)["run_number"]),
        repository=source["repository"],
        branch=source["branch"],
        title=source["title"],
        actor=source["actor"],
        failure=name_job(culprit) + failure.removeprefix(culprit["id"]) if culprit else failure,
    )


def describe_execution(execution: ExecutionDocument) -> ListedRun:
    return ListedRun(
        shorten_run_id(execution["id"]),
        "local" if "folder" in execution else "execution",
        format_status("waiting for input" if execution["asks"] else execution["status"]),
        execution["workflow"],
        done=format_step_progress(execution["counts"]),
        submitted=execution["created_at"],
        duration=format_run_time(execution),
    )


def _format_progress(finished: int, total: int) -> str:
    return format_count(total, "job") if finished == total else f"{finished} of {format_count(total, 'job')}"


def print_runs(runs: Sequence[ListedRun]) -> None:
    """Print a table, or in a narrow terminal two lines per run. A failure gets a line of its own there."""
    runs = [run._replace(submitted=format_age(run.submitted)) for run in runs]
    width = get_terminal_width()
    if width is not None and width < TABLE_WIDTH_MIN:
        print("\n".join(line for run in runs for line in _format_entry(run, width)))
        return
    headings = [name for name in ListedRun._fields if any(getattr(run, name) for run in runs)]
    spare = [name for name in ("done", "kind", "event", "duration") if name in headings]
    print_table(headings, [[getattr(run, name) for name in headings] for run in runs], spare)


def _format_entry(run: ListedRun, width: int) -> Iterator[str]:
    start = f"{flatten_line(run.run)}  {run.status}  "
    space = width - visible_width(start) - len(run.submitted) - 2
    title = flatten_line(run.title or run.workflow)
    actor = f"by {run.actor}" if run.items and run.actor else run.actor  # it is not the machine that ran them
    details = [run.workflow if run.title else "", run.repository, run.branch, actor, run.items, run.duration]
    if run.kind != "run":
        details += [run.kind, run.done]
    if space >= TITLE_WIDTH_MIN:
        yield f"{start}{pad_to_width(truncate_middle(title, space), space)}  {colorize(run.submitted, 'dim')}"
    else:
        yield start.rstrip()
        details = [title, *details, run.submitted]
    for line in wrap_words(flatten_line(" · ".join(filter(None, details))), width - 2):
        yield f"  {colorize(truncate_middle(line, width - 2), 'dim')}"
    if run.failure:
        yield f"  {colorize(truncate_middle(flatten_line(run.failure), width - 2), 'red')}"
