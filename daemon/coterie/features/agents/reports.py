"""Text reports on a run or the coterie for agents: the status, its cause, and the suggested next tool call."""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final

from coterie.cli.render.failed_steps import FailedStep, fetch_failed_steps
from coterie.cli.render.formatting import (
    format_age,
    format_ago,
    format_count,
    format_duration,
    format_finality,
    format_run_time,
    get_run_conclusion,
    list_shown_jobs,
    map_peer_names,
    seconds_between,
    shorten_run_id,
)
from coterie.cli.render.insights import (
    fetch_pending_deployments,
    fetch_test_histories,
    format_deployments,
    format_pending_deployments,
    format_tests,
    list_timing_rows,
)
from coterie.cli.render.lists import format_failed_items, has_internal_jobs
from coterie.cli.render.run_context import format_breakage
from coterie.cli.runs.list_status import describe_outcome
from coterie.cli.runs.paused_jobs import list_pauses
from coterie.cli.runs.repository_reports import select_repository
from coterie.cli.runs.status import fetch_row, format_rerun_command, should_suggest_rerun
from coterie.client.calls.client import Client
from coterie.cluster.diagnosis.failures import find_errors
from coterie.cluster.diagnosis.waiting import is_waiting_for_approval
from coterie.features.agents.quoting import format_call, quote_lines, quote_name, quote_text
from coterie.formats.documents import JobStepsDocument, MemberDocument, RunDocument
from coterie_protocols.results import QUORUM_WAIT, is_failed_job

JOBS_SHOWN: Final = 20
FAILURES_SHOWN: Final = 3
ANNOTATIONS_SHOWN: Final = 10
MEMBERS_SHOWN: Final = 30
APPROVALS_SHOWN: Final = 10
SECTION_LINES_SHOWN: Final = 60
_ONLINE_STATES: Final = ("self", "alive")
FINISHED_STATUSES: Final = frozenset({"success", "failure", "cancelled"})
_STATUS_ORDER: Final = ("failure", "cancelled", "running", "queued", "waiting", "success", "skipped")


def format_run_report(client: Client, run: RunDocument) -> str:
    """Describe a run and its jobs, with the last log lines and error annotations of failed jobs."""
    if has_internal_jobs(run):
        return "\n".join(_iter_list_report(client, run))
    steps = client.run_steps(run["run"])["jobs"] if any(job["ended_at"] for job in run["jobs"]) else []
    lines = [
        format_run_line(run),
        *_quote_section("tests", format_tests(run, steps, fetch_test_histories(client, run, steps))),
        *_format_jobs(run, map_peer_names(client.members())),
        *_quote_section("failed items", format_failed_items(run)),
        *_quote_section("an approval's changes", format_pending_deployments(fetch_pending_deployments(client, run))),
    ]
    if run["status"] in ("failure", "cancelled"):
        lines += _format_failures(fetch_failed_steps(client, run, steps))
        lines += _format_annotations(steps)
        lines += _quote_section("what broke the branch", format_breakage(fetch_row(client, run)))
    return "\n".join([*lines, f"next: {suggest_next_call(run)}"])


def _iter_list_report(client: Client, run: RunDocument) -> Iterator[str]:
    yield format_run_line(run)
    yield from _quote_section("outcome", describe_outcome(run, map_peer_names(client.members())))
    yield from _quote_section("failed items", format_failed_items(run))
    yield f"next: {suggest_next_call(run)}"


def format_repository_report(client: Client, name: str) -> str:
    """Describe a repository's deployments, and the timings of its workflows and jobs."""
    repository = select_repository(client, name)
    timings = map(" | ".join, list_timing_rows(client.timings(repository)))
    lines = [
        f"repository {quote_name(repository)}",
        *_quote_section("deployments", format_deployments(client.deployments(repository))),
        *_quote_section("median queue time, median run time and number of runs", timings),
    ]
    return "\n".join([*lines, f"next: {format_call('rerun', run='RUN', job='JOB')} deploys an earlier run again"])


def _quote_section(title: str, untrusted: Iterable[str]) -> list[str]:
    lines = list(untrusted)
    rest = [f"and {len(lines) - SECTION_LINES_SHOWN} more lines"] if len(lines) > SECTION_LINES_SHOWN else []
    return [f"{title}, quoted:", *quote_lines(lines[:SECTION_LINES_SHOWN]), *rest] if lines else []


def format_run_line(run: RunDocument) -> str:
    """Summarize a run on one line, followed by the quoted reason if a job waits for a quorum."""
    elapsed = format_duration(seconds_between(run["submitted_at"], run["ended_at"]))
    time = (
        f"{run['submitted_at']} ({format_age(run['submitted_at'])}), {'took' if run['ended_at'] else 'for'} {elapsed}"
    )
    line = (
        f"run {shorten_run_id(run['run'])}: {get_run_conclusion(run)}{format_finality(run)}, "
        f"workflow {quote_name(run['workflow'])}, " + (time if has_internal_jobs(run) else f"{run['event']}, {time}")
    )
    note = run.get("finality_note", "")
    return "\n".join([line, *quote_text(note)]) if note.startswith(QUORUM_WAIT) else line


def suggest_next_call(run: RunDocument) -> str:
    """Return the tool call that the agent most likely needs next."""
    name = shorten_run_id(run["run"])
    failed = [job["id"] for job in run["jobs"] if is_failed_job(job["status"], job["reason"])]
    if run["status"] not in FINISHED_STATUSES and is_waiting_for_approval(run):
        return f"a person must approve the run: coterie approve {name}"
    if pauses := list_pauses(run):
        job = pauses[0]["job"]
        return (
            f"{format_call('get_logs', run=name, job=job)} shows the failure; "
            f"{format_call('run_in_job', run=name, job=job, command='ls')} inspects the paused job"
        )
    if any(job["status"] == "running" for job in run["jobs"]):
        return format_call("wait_for_run", run=name)
    if run["status"] not in FINISHED_STATUSES:
        return (
            f"{format_call('explain_run', run=name)} explains why no job is running; "
            f"{format_call('wait_for_run', run=name)}"
        )
    if failed:
        rerun_call = format_rerun_command(run) if "folder" in run else format_call("rerun", run=name)
        rerun = f"; {rerun_call} repeats what has failed" if should_suggest_rerun(run) else ""
        job_argument = {} if has_internal_jobs(run) else {"job": failed[0]}
        return f"{format_call('get_logs', run=name, **job_argument)} shows more lines{rerun}"
    if run["status"] == "success":
        return (
            f"{format_call('get_artifact', run=name)} lists artifacts; {format_call('get_logs', run=name)} "
            f"shows the output"
        )
    return format_call("explain_run", run=name)


def _format_jobs(run: RunDocument, names: Mapping[str, str]) -> Iterator[str]:
    """Describe the jobs, unsuccessful ones first."""
    jobs = sorted(list_shown_jobs(run), key=lambda job: _STATUS_ORDER.index(job["status"]))
    maps = {entry["id"] for entry in run.get("maps", ())}
    for job in jobs[:JOBS_SHOWN]:
        elapsed = f" after {format_run_time(job)}" if job["ended_at"] and job["started_at"] else ""
        where = f" on {quote_name(names.get(job['peer'], job['peer']))}" if job["peer"] else ""
        yield f"- job {quote_name(job['id'])}: {job['status']}{elapsed}{where}"
        yield from (f"  paused at the failed step {quote_name(pause['step'])}" for pause in job.get("pauses", ()))
        if job["reason"] and (job["status"] != "success" or job["id"] in maps) and not job.get("pauses"):
            yield from quote_text(job["reason"])[:3]
    if len(jobs) > JOBS_SHOWN:
        yield f"- and {format_count(len(jobs) - JOBS_SHOWN, 'more job')}; worst status: {jobs[JOBS_SHOWN]['status']}"


def _format_failures(failed: Mapping[str, FailedStep]) -> Iterator[str]:
    for job, failure in list(failed.items())[:FAILURES_SHOWN]:
        yield f"last lines of the failed step {quote_name(failure.title)} in job {quote_name(job)}, quoted:"
        yield from quote_lines(line.removeprefix("  ") for line in failure.lines)
    if len(failed) > FAILURES_SHOWN:
        yield f"other failed jobs: {', '.join(map(quote_name, list(failed)[FAILURES_SHOWN:]))}"


def _format_annotations(jobs: Sequence[JobStepsDocument]) -> Iterator[str]:
    """List the error annotations that refer to a file or add detail to the step's failure."""
    from coterie.cluster.view_parsers import parse_steps  # slow to import, and needed only after a failure

    errors = [
        f"{':'.join(str(part) for part in (error.file, error.line) if part)} {error.message}".strip()
        for job in parse_steps(jobs)
        for step in job.steps
        for error in find_errors(step)
    ]
    if errors:
        yield "error annotations, quoted:"
        yield from quote_lines(text.replace("\n", " ") for text in errors[:ANNOTATIONS_SHOWN])
    if len(errors) > ANNOTATIONS_SHOWN:
        yield f"and {format_count(len(errors) - ANNOTATIONS_SHOWN, 'more error')}"


def format_coterie_report(client: Client) -> str:
    """Describe this daemon, the members, and the run counts."""
    status, members = client.status(), client.members()["members"]
    lines = [
        f"coterie {quote_name(status['coterie_name'] or status['coterie'])}, seen from {quote_name(status['name'])}",
        f"runs: {', '.join(f'{number} {state}' for state, number in status['runs'].items()) or 'none yet'}",
        f"{format_count(len(members), 'machine')}:",
        *map(_format_member, members[:MEMBERS_SHOWN]),
    ]
    if len(members) > MEMBERS_SHOWN:
        states = Counter(member["state"] for member in members[MEMBERS_SHOWN:])
        lines.append(f"- others: {', '.join(f'{number} {state}' for state, number in states.items())}")
    if status["approvals"]:
        waiting = ", ".join(map(shorten_run_id, status["approvals"][:APPROVALS_SHOWN]))
        lines.append(f"runs waiting for approval by a person: {waiting}")
    isolation = status["isolation"] or {"problem": ""}
    if isolation["problem"]:
        lines += ["jobs on this machine are not isolated as configured:", *quote_text(isolation["problem"])]
        lines += ["suggested fix:", *quote_text(isolation["remedy"])]
    return "\n".join([*lines, f"next: {format_call('list_runs')}"])


def _format_member(member: MemberDocument) -> str:
    """Describe a member's state, free slots and labels."""
    name = quote_name(member["name"] or member["peer"])
    if member["state"] not in _ONLINE_STATES:
        last_seen = "" if member["seen_s"] is None else f", last seen {format_ago(member['seen_s'])}"
        return f"- {name}: {member['state']}{last_seen}"
    if "work" not in member["roles"]:
        return f"- {name}: online, does not run jobs"
    labels = " ".join(map(quote_name, member["labels"])) or "no labels"
    return f"- {name}: {member['free']} of {format_count(member['slots'], 'slot')} free, {labels}"
