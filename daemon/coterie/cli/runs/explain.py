"""`coterie workflow explain`: explain the states of jobs and steps."""

from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, cast

import click

from coterie.app.local.store.directories import find_matching_runs
from coterie.cli.options import daemon_options, get_client, text_argument
from coterie.cli.render.execution_table import get_first_line
from coterie.cli.render.formatting import (
    format_cancellation,
    format_clock_time,
    get_job_name,
    map_peer_names,
    shorten_run_id,
)
from coterie.cli.render.output import colorize, format_status, print_json, print_text, wrap_to_terminal
from coterie.cli.render.run_context import format_breakage, format_request, select_context
from coterie.cli.render.terminal_text import flatten_line, sanitize_document
from coterie.cli.runs.newest import newest_run_argument
from coterie.cli.runs.status import fetch_row, format_attempts, has_superseded_attempts
from coterie.cli.runs.targets import find_jobs, find_run_to_explain, is_execution
from coterie.client.calls.client import Client, Document
from coterie.client.calls.connection import OptionalRoute, quote_segment
from coterie.cluster.diagnosis.waiting import explain_skipped, explain_waiting
from coterie.formats.documents import ExplainedStepDocument, JobDocument, MembersDocument, RunDocument
from coterie.formats.short_names import hide_placeholder
from coterie_protocols.errors import UserError

if TYPE_CHECKING:
    from coterie.formats.documents import RankingDocument, StateProblemsDocument

DETAIL_LINES_MAX = 20
HIDDEN_HISTORY_KINDS = frozenset({"expanded"})
"""The kinds of history entries that are not worth showing."""


@click.command("explain", epilog="Example:  coterie workflow explain @last-failed")
@daemon_options
@newest_run_argument
@text_argument("step", required=False)
def explain(socket: Path | None, as_json: bool, run: str, step: str | None) -> None:
    """Explain why jobs or steps are waiting, were skipped or retried, or failed.

    Explains the jobs of a run, or the steps of an execution. If STEP names a job or a matrix, also shows the Hamming
    distances that chose its machine.

    If RUN is a recent commit, such as HEAD or 4ba9fea, or a
    pull request, such as '#12', 'acme/app#12' or its URL, says which workflows started and why the others did not.
    """
    try:
        client, target = find_run_to_explain(get_client(socket), run)
    except UserError as error:
        from coterie.cli.runs.reasons import explain_commit

        explanation = explain_commit(get_client(socket), run, error)
        if as_json:
            print_json({"schema": "coterie.commit-explanation/1", **explanation._asdict()})
        for line in () if as_json else explanation.format_lines():
            print_text(line)
        return
    context: list[str] = []
    if is_execution(target):
        document: Mapping[str, Any] = client.explain(target["id"], step)
    else:
        row = fetch_row(client, target)
        if row is not None:  # the daemon has fetched the plan for the row, and the authority depends on it
            target = client.run(target["run"])
        document = {**explain_run(target, client.members(), step), **select_context(row)}
        context = [*format_request(target, row), *format_breakage(row)]
        if not find_matching_runs(target["run"]):  # a local run has no other machines
            _add_state_waits(client, target["run"], document["steps"])
            if step is not None:
                _add_rankings(client, target["run"], document["steps"])
            if not document["steps"]:
                command = f"coterie explain {shorten_run_id(target['run'])} JOB"
                context.append(f"to see why a job ran where it did: {command}")
    if as_json:
        print_json(document)
    else:
        print_explanation(document["steps"])
        for line in context:
            print_text(wrap_to_terminal(line, 2))
        for note in filter(None, map(document.get, ("cancellation", "finality_note"))):
            print_text(wrap_to_terminal(flatten_line(str(note)), 2))
        if (authority := document.get("authority")) and target.get("is_restricted", True):
            print_text(wrap_to_terminal(f"authority: {flatten_line(str(authority))}", 2))
        for warning in cast(list[str], document.get("warnings", [])):
            print_text(f"{colorize('warning:', 'yellow')} {wrap_to_terminal(flatten_line(warning), 2)}")


def _add_state_waits(client: Client, run: str, steps: Sequence[Document]) -> None:
    """A job that waits for its named state is running, so the run's view does not have the reason."""
    running = {step["step"]: step for step in steps if step["state"] == "running"}
    if not running:
        return
    with OptionalRoute():
        waits: StateProblemsDocument = client.get("/v1/states/waits", run=run)
        for job, problem in waits["problems"].items():
            if job in running:
                running[job]["why"] += f"\n{problem}"


def _add_rankings(client: Client, run: str, steps: Sequence[Document]) -> None:
    for step in steps:
        ranking: RankingDocument = client.get(f"/v1/workflows/{quote_segment(run)}/ranking", job=step["step"])
        if ranking["candidates"]:
            step["ranking"] = ranking


def _print_ranking(ranking: "RankingDocument") -> None:
    print_text(f"    job hash {ranking['hash']}")
    print_text(colorize("    bits in which it differs from the SHA-256 of each peer ID:", "dim"))
    width = max(len(candidate["name"]) for candidate in ranking["candidates"])
    for candidate in ranking["candidates"]:
        mark = colorize("  ✓ claimed", "green") if candidate["has_claimed"] else ""
        name = flatten_line(candidate["name"]).ljust(width)
        print_text(f"      {candidate['distance']:3}  {name}  {colorize(candidate['peer'], 'dim')}{mark}")


def _needs_explanation(job: JobDocument) -> bool:
    if job.get("is_spare"):  # a list has many such pilots, which only take its status
        return False
    is_repeated = job["attempt"] > 1 or has_superseded_attempts(job)
    return job["status"] != "success" or is_repeated or job.get("reuse") in ("reused", "ran")


def explain_run(run: RunDocument, members: MembersDocument, job_name: str | None) -> Document:
    """Build coterie.run-explanation/1 for the named jobs, or for those that did not simply succeed.

    Raise NotFound for an unknown job.
    """
    jobs = run["jobs"]
    if job_name is not None:
        names = find_jobs(run, job_name)
        selected = [job for job in jobs if job["id"] in names]
    else:
        selected = [job for job in jobs if _needs_explanation(job)]
    steps = [_explain_job(job, jobs, members, run["priority"]) for job in selected]
    for step, job in zip(steps, selected, strict=True):
        if (note := job.get("reuse_note")) and (job_name is not None or job.get("reuse") != "off"):
            step["why"] += f"\n{note}"
    return {
        "schema": "coterie.run-explanation/1",
        "run": run["run"],
        "steps": steps,
        "cancellation": format_cancellation(run, map_peer_names(members)),
        "finality": run.get("finality"),
        "finality_note": run.get("finality_note", ""),
        "authority": run.get("authority", ""),
        "warnings": run.get("warnings", []),
    }


def _explain_job(job: JobDocument, jobs: Sequence[JobDocument], members: MembersDocument, priority: float) -> Document:
    attempts = format_attempts(job, map_peer_names(members)) if has_superseded_attempts(job) else ()
    return {
        "step": job["id"],
        "name": get_job_name(job),
        "state": job["status"],
        "attempt": job["attempt"],
        "why": "\n".join((_format_reason(job, jobs, members) + _format_priority_change(job, priority), *attempts)),
        "attempts": job.get("attempts", []),
        "history": [],
    }


def _format_priority_change(job: JobDocument, priority: float) -> str:
    """Describe how waiting has raised a job's priority, or return ""."""
    current = job.get("priority_now")
    return (
        ""
        if current is None or current >= priority
        else f"\npriority raised from {priority:g} to {current:g} while waiting"
    )


def _format_reason(job: JobDocument, jobs: Sequence[JobDocument], members: MembersDocument) -> str:
    names = map_peer_names(members)
    location = f" on {names.get(job['peer'], job['peer'])}" if job["peer"] else ""
    attempt_note = ""
    if job["attempt"] > 1 and not has_superseded_attempts(job):  # otherwise, each attempt has a line
        attempt_note = f", attempt {job['attempt']} (an earlier one failed or its machine was lost)"
    placement_note = f"\n{note}" if (note := job.get("placement_note")) else ""
    match job["status"]:
        case "waiting" | "queued":
            return explain_waiting(job, jobs, names)
        case "running":
            since = f" since {format_clock_time(job['started_at'])}" if job["started_at"] else ""
            step_note = f", at step '{job['step']}'" if job["step"] else ""
            return f"running{location}{since}{step_note}{attempt_note}{placement_note}"
        case "skipped":
            return explain_skipped(job, jobs)
        case _:
            reason = f": {job['reason']}" if job["reason"] else ""
            return f"finished{location}{reason}{attempt_note}{placement_note}"


def print_explanation(steps: list[ExplainedStepDocument]) -> None:
    """Print each step's state, reason and history."""
    if not steps:
        print_text("every step completed on its first attempt")
    for step in sanitize_document(steps):
        attempt = f"  attempt {step['attempt']}" if step["attempt"] > 1 else ""
        name = hide_placeholder(str(step.get("name") or step["step"]))  # only the jobs of a run have names
        print_text(f"{format_status(step['state'])}  {colorize(name, 'bold')}{colorize(attempt, 'yellow')}")
        reason = str(step["why"]).removeprefix(f"{step['state']}: ")
        for line in () if reason == step["state"] else reason.splitlines():
            print_text(f"    {wrap_to_terminal(line, 4)}")
        if ranking := step.get("ranking"):
            _print_ranking(cast("RankingDocument", ranking))
        for entry in step["history"]:
            if entry["kind"] in HIDDEN_HISTORY_KINDS:
                continue
            for line in format_history_entry(entry):
                print_text(f"    {colorize(wrap_to_terminal(line, 4), 'dim')}")


def format_history_entry(note: Mapping[str, Any]) -> list[str]:
    """Format a history entry as lines: its time, its description and its details."""
    formatter = _HISTORY_FORMATTERS.get(note["kind"])
    description = formatter(note) if formatter else str(note["kind"])
    detail = str(note.get("detail") or "").strip().splitlines()
    if len(detail) > DETAIL_LINES_MAX:
        detail = ["...", *detail[-DETAIL_LINES_MAX:]]
    return [f"{format_clock_time(note['at'])}  {description}", *(f"          {line}" for line in detail)]


def _format_failure(note: Mapping[str, Any]) -> str:
    retry_at = note.get("retry_at")
    reason = note.get("no_retry")
    suffix = (
        f"; retrying at {format_clock_time(retry_at)}" if retry_at else f"; not retried: {reason}" if reason else ""
    )
    return f"attempt {note.get('attempt', '?')} failed ({note.get('class', 'failure')}): {_format_error(note)}{suffix}"


def _format_error(note: Mapping[str, Any]) -> str:
    """Return the error message, prefixed with the exception type if that is informative: `KeyError: 'x'`."""
    message = get_first_line(str(note.get("message") or note.get("reason") or "no message"))
    include_type = note.get("class") == "failure" and note.get("type") and note["type"] != "ExitFailed"
    return f"{note['type']}: {message}" if include_type else message


def _make_reason_formatter(verb: str) -> Callable[[Mapping[str, Any]], str]:
    return lambda note: verb if note.get("reason") in (None, "", verb) else f"{verb}: {note['reason']}"


_HISTORY_FORMATTERS: dict[str, Callable[[Mapping[str, Any]], str]] = {
    "failed": _format_failure,
    "lost": lambda note: f"attempt {note.get('attempt', '?')} was interrupted by an engine crash; rerunning",
    "skipped": _make_reason_formatter("skipped by a user"),
    "cancelled": _make_reason_formatter("cancelled"),
    "reset": lambda note: "retried manually",
    "asked": lambda note: "waiting for input",
    "answered": lambda note: "answered",
    "received": lambda note: "received a signal",
    "waiting": lambda note: (
        f"waiting until {format_clock_time(note['until'])}" if note.get("until") else "waiting for a timer"
    ),
    "compensated": lambda note: f"compensated: {note.get('state', '')} {note.get('message', '')}".rstrip(": "),
    "code-changed": lambda note: f"resumed with changed code: {', '.join(note.get('functions', ()))}",
}
