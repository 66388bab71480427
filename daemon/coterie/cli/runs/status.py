"""`coterie workflow status`: a run with its jobs, steps and annotations."""

from collections.abc import Iterator, Mapping, Sequence
from itertools import islice
from pathlib import Path
from shlex import quote

import click

from coterie.cli.options import daemon_options, log_failed_option, web_option
from coterie.cli.render.failed_steps import explain_failures, fetch_failed_steps, print_failures
from coterie.cli.render.formatting import (
    format_age,
    format_cancellation,
    format_clock_time,
    format_count,
    format_duration,
    format_finality,
    format_run_time,
    get_run_conclusion,
    list_shown_jobs,
    map_job_names,
    map_peer_names,
    name_job,
    seconds_between,
    shorten_peer_id,
    shorten_run_id,
)
from coterie.cli.render.insights import (
    fetch_pending_deployments,
    fetch_test_histories,
    format_pending_deployments,
    format_tests,
)
from coterie.cli.render.lists import format_failed_items, has_internal_jobs
from coterie.cli.render.maps import find_merged_jobs
from coterie.cli.render.omissions import format_omissions
from coterie.cli.render.output import (
    STATUS_STYLES,
    colorize,
    format_status,
    print_json,
    print_note,
    print_table,
    print_text,
    wrap_to_terminal,
)
from coterie.cli.render.run_context import format_breakage, format_request, format_source, select_context
from coterie.cli.render.run_list import describe_failure, get_local_source
from coterie.cli.render.terminal_text import flatten_line, sanitize_document
from coterie.cli.runs.list_status import print_list_status
from coterie.cli.runs.newest import newest_run_argument
from coterie.cli.runs.pages import open_run_page
from coterie.cli.runs.targets import find_run, is_execution
from coterie.cli.workflow.registrations import format_trigger
from coterie.client.calls.client import Client
from coterie.cluster.diagnosis.waiting import describe_rejections
from coterie.formats.documents import (
    AnnotationDocument,
    ExecutionDocument,
    JobDocument,
    JobStepsDocument,
    RunDocument,
    RunRowDocument,
)
from coterie.formats.humanize import format_names
from coterie.formats.short_names import name_run
from coterie_protocols.names import CALL_SEPARATOR
from coterie_protocols.results import EVENT_LOST, classify, is_failed_job, is_overtaken, is_withdrawal

STEPS_SHOWN = 50
ANNOTATIONS_SHOWN = 20
LINES_SHOWN = 5
ANNOTATION_STYLES = {"error": ("✗", "red"), "warning": ("!", "yellow"), "notice": ("i", "cyan")}


@click.command("status", epilog="Example:  coterie workflow status 3fk2 --json | jq -r .status")
@daemon_options
@newest_run_argument
@click.option(
    "--all",
    "everything",
    is_flag=True,
    help=f"Show all jobs with their steps, or more than {STEPS_SHOWN} steps of an execution.",
)
@log_failed_option
@web_option
def status(socket: Path | None, as_json: bool, run: str, everything: bool, log_failed: bool, web: bool) -> None:
    """Show a run with its jobs, or an execution with its steps.

    A command or a list is shown with its items, machines and errors. For another run, this also shows failed and
    flaky tests, the steps of failed jobs, and all errors, warnings and notices.

    RUN is a number in the current repository, such as 5 or 'CI #5', an ID, or a unique prefix of one. For executions,
    it can also be @last, @last-failed, or a workflow ID, which selects that workflow's newest execution. With --json,
    the steps are in `steps`, grouped by job for a run.
    """
    client, document = find_run(socket, run)
    if web:
        open_run_page(client, document, None, as_json)
        return
    if log_failed:
        from coterie.cli.runs.logs import print_failed_logs

        print_failed_logs(client, document, None, as_json, False)
        return
    if is_execution(document):
        _show_execution_status(client, document, everything, as_json)
        return
    if has_internal_jobs(document) and not everything and not as_json:
        print_list_status(document, map_peer_names(client.members()))
        return
    has_finished_jobs = any(job["ended_at"] for job in document["jobs"])
    jobs = client.run_steps(document["run"])["jobs"] if has_finished_jobs else []
    row = fetch_row(client, document)
    histories, pending = fetch_test_histories(client, document, jobs), fetch_pending_deployments(client, document)
    if as_json:
        failure = {} if get_local_source(document) else describe_failure(document, row)
        insights = {"test_histories": histories, "pending_deployments": pending}
        print_json({**document, **failure, **select_context(row), **insights, "steps": jobs})
        return
    context = (
        _describe_source(document, row),
        *format_request(document, row),
        *format_pending_deployments(pending),
        *format_breakage(row),
    )
    print_run(
        explain_failures(document, jobs),
        map_peer_names(client.members()),
        context,
        row,
        format_tests(document, jobs, histories),
    )
    print_steps(document, jobs, everything)
    if any(is_failed_job(job["status"], job["reason"]) for job in document["jobs"]):
        print_failures(fetch_failed_steps(client, document, jobs), map_job_names(document))
    print_hints(document, jobs)


def _show_execution_status(client: Client, document: ExecutionDocument, everything: bool, as_json: bool) -> None:
    from coterie.cli.render.execution_table import print_execution

    steps = list(islice(client.all_steps(document["id"]), None if everything else STEPS_SHOWN))
    if as_json:
        print_json({**document, "steps": steps})
    else:
        print_execution(document, steps, sum(document["counts"].values()) - len(steps))


def _describe_source(run: RunDocument, row: RunRowDocument | None) -> str:
    """Return the repository, branch, commit and actor of a run, as far as they are known."""
    if source := get_local_source(run):
        commit = f"{source['commit'][:7]} {source['title']}".strip()
        return flatten_line(" · ".join(filter(None, (source["repository"], source["branch"], commit, source["actor"]))))
    return format_source(row) if row else ""


def fetch_row(client: Client, run: RunDocument) -> RunRowDocument | None:
    """Return the summary of a run, or None for a local run."""
    if get_local_source(run):
        return None
    return client.run_row(run["run"])


def print_run(
    run: RunDocument,
    names: Mapping[str, str],
    context: Sequence[str] = (),
    row: RunRowDocument | None = None,
    tests: Sequence[str] = (),
) -> None:
    """Print a run, its `context`, its `tests`, its jobs and their failure reasons. `names` maps peer IDs to names."""
    run, names = sanitize_document(run), sanitize_document(names)
    elapsed = (
        f", took {format_duration(seconds_between(run['submitted_at'], run['ended_at']))}" if run["ended_at"] else ""
    )
    requester = names.get(run["submitter"], shorten_peer_id(run["submitter"]))
    if person := run.get("person"):
        requester = person["login"]
    elif run.get("occasion") and row:  # the submitter only relayed the event
        requester = flatten_line(row["requested_by"])
    submitter = " on this machine" if not run["submitter"] else f" by {requester}" if requester else ""
    event = format_trigger(run.get("occasion")) or run["event"]
    if run.get("rerun_of"):  # the requester did not cause the event
        event += ", rollback" if row and row["is_rollback"] else ", rerun"
    status = format_status(get_run_conclusion(run)) + format_finality(run)
    name = name_run(run["workflow"], row["run_number"] if row else None)
    print_text(wrap_to_terminal(f"{status}  {colorize(name, 'bold')}  {run['run']}", 2))
    details = f"{event}{submitter}, {format_age(run['submitted_at'])}{elapsed}"
    print_text(f"  {colorize(wrap_to_terminal(details, 2), 'dim')}")
    for line in filter(None, context):
        print_text(f"  {wrap_to_terminal(line, 2)}")
    if cancellation := format_cancellation(run, names):
        print_text(f"  {colorize(wrap_to_terminal(cancellation, 2), 'yellow')}")
    if note := run.get("finality_note"):
        print_text(f"  {colorize(wrap_to_terminal(note, 2), 'yellow')}")
    if run.get("is_debug"):
        print_text(colorize("  debug run; it is not a result of the branch", "dim"))
    elif run.get("is_shadow"):
        print_text(colorize("  shadow run; it skips the jobs that need secrets, environments or write access", "dim"))
    elif run.get("is_trial") and not has_internal_jobs(run):
        print_text(colorize("  trial run of local files; it is not the result of a branch", "dim"))
    if original := run.get("rerun_of"):
        print_text(colorize(f"  attempt {run['run_attempt']}: rerun of {shorten_run_id(original)}", "dim"))
    print_tests(tests)
    print()
    headings = ["job", "status", "machine", "attempt", "duration", "note"]
    print_table(headings, [_format_row(job, names) for job in list_shown_jobs(run)], spare=["attempt", "machine"])
    print_omissions(run)
    for line in format_rejected_jobs(run, names):
        print_note(line)
    for job in filter(has_superseded_attempts, run["jobs"]):
        print_text(f"\n{colorize(name_job(job), 'bold')}")
        for line in format_attempts(job, names):
            print_text(f"  {wrap_to_terminal(line, 4)}")
    for pause in (pause for job in run["jobs"] for pause in job.get("pauses", ())):
        until = format_clock_time(pause["expires_at"])
        name = map_job_names(run).get(pause["job"], pause["job"])
        print_text(f"\n{colorize(name, 'bold')} is paused at the step '{pause['step']}' until {until}")
        print_text(f"  to attach: {pause['command']}")
    for warning in run.get("warnings", ()):
        print_text(f"\n{colorize('warning:', 'yellow')} {wrap_to_terminal(warning, 2)}")


def print_tests(lines: Sequence[str]) -> None:
    """Print the result of `format_tests`."""
    for line in lines:
        print_text(line if line.startswith(" ") else f"\n{colorize(line, 'bold')}")


def has_superseded_attempts(job: JobDocument) -> bool:
    return any(attempt["superseded"] for attempt in job.get("attempts", ()))


def format_attempts(job: JobDocument, names: Mapping[str, str]) -> Iterator[str]:
    """Yield one line for each attempt at a job."""
    for attempt in job["attempts"]:
        machine = names.get(attempt["peer"], shorten_peer_id(attempt["peer"]))
        has_result = attempt["status"] not in ("released", "lost")
        outcome = attempt["status"] + (" (superseded)" if attempt["superseded"] and has_result else "")
        reason = ": " + attempt["reason"].partition("\n")[0] if attempt["reason"] else ""
        started = format_clock_time(attempt["started_at"])
        yield f"attempt {attempt['attempt']} on {machine} at {started}, {outcome}{reason}"


def print_omissions(run: RunDocument) -> None:
    """Print how many jobs were left out because of their platform, if any."""
    if omissions := format_omissions((name_job(job), job["status"], job["reason"]) for job in run["jobs"]):
        print_note(omissions)


def format_rejected_jobs(run: RunDocument, names: Mapping[str, str]) -> Iterator[str]:
    """List the jobs that no member can run, with each machine's reason. Jobs with the same reasons are grouped."""
    jobs_by_reasons = dict[tuple[str, ...], list[str]]()
    for job in run["jobs"]:
        if reasons := tuple(describe_rejections(job, names)):
            jobs_by_reasons.setdefault(reasons, []).append(name_job(job))
    for reasons, jobs in jobs_by_reasons.items():
        yield f"no machine can run {format_names(jobs)}:"
        yield from (f"  {reason}" for reason in reasons)
    if jobs_by_reasons:
        from coterie_protocols.workflow.planning.run_options import is_other_platform

        labels = (label for job in run["jobs"] if job.get("refused_by") for label in job["labels"])
        if any(map(is_other_platform, labels)):
            yield "  to skip Windows and macOS jobs, use --skip-other-platforms or the setting skip_other_platforms"


def format_job_note(job: JobDocument) -> str:
    """Return a job's failure reason, or what it is currently doing."""
    if job["reason"]:
        return job["reason"]
    if earlier_run := job.get("kept_from"):
        return f"kept from {shorten_run_id(earlier_run)}"
    return str((job["step"] if job["status"] == "running" else job.get("approval")) or "")


def format_job_peer(job: JobDocument, names: Mapping[str, str]) -> str:
    """Return the name of the peer that runs or ran the job."""
    return names.get(job["peer"], shorten_peer_id(job["peer"])) if job["peer"] else ""


def _format_row(job: JobDocument, names: Mapping[str, str]) -> list[str]:
    attempt = str(job["attempt"]) if job["attempt"] else ""
    return [
        name_job(job),
        format_status(job["status"]),
        format_job_peer(job, names),
        attempt,
        format_run_time(job),
        format_job_note(job),
    ]


def print_steps(run: RunDocument, jobs: Sequence[JobStepsDocument], everything: bool) -> None:
    """Print the steps of failed jobs, or of all jobs with `everything`, and then the annotations, errors first."""
    run, jobs = sanitize_document(run), sanitize_document(jobs)
    if items := [f"  {line}" for line in format_failed_items(run)]:
        print_tests(["Failed items", *items])
    if not everything:
        merged = find_merged_jobs(run)
        jobs = [job for job in jobs if job["id"] not in merged]
    failed = {job["id"] for job in run["jobs"] if job["status"] in ("failure", "cancelled")}
    names = {job["id"]: job["id"] for job in jobs} | map_job_names(run)
    for job in jobs:
        name = names[job["id"]]
        if job["missing"]:
            print_text(f"\n{colorize(name, 'bold')}  {colorize('steps unavailable: ' + job['missing'], 'dim')}")
        elif everything or job["id"] in failed:
            _print_job(job, name)
    _print_annotations(jobs, names)


def _format_usage(job: JobStepsDocument) -> str:
    """Format a job's peak memory and CPU time as a suffix for its name. Return "" if they were not measured."""
    peak_memory = max((step["peak_memory"] or 0 for step in job["steps"]), default=0)
    cpu_s = sum(step["cpu_s"] or 0.0 for step in job["steps"])
    usage = f"peak memory {peak_memory / 2**20:,.0f} MiB, CPU time {format_duration(cpu_s)}"
    return f"  {colorize(usage, 'dim')}" if peak_memory else ""


def _print_job(job: JobStepsDocument, name: str) -> None:
    print_text(f"\n{colorize(name, 'bold')}{_format_usage(job)}")
    rows: list[list[str]] = []
    for step in sorted(job["steps"], key=lambda step: step["number"]):
        symbol, color = STATUS_STYLES[step["conclusion"]]
        elapsed = (
            ""
            if step["outcome"] == "skipped"
            else format_duration(seconds_between(step["started_at"], step["ended_at"]))
        )
        note = step["reason"].partition("\n")[0]
        if step["outcome"] != step["conclusion"]:
            note = f"failed (continue-on-error): {note}"
        rows.append([colorize(symbol, color), step["name"], elapsed, colorize(note, "dim")])
    if rows:
        print_table(["", "", "", ""], rows)


def _print_annotations(jobs: Sequence[JobStepsDocument], names: Mapping[str, str]) -> None:
    annotations = sorted(_iter_annotations(jobs), key=lambda pair: list(ANNOTATION_STYLES).index(pair[1]["level"]))
    if not annotations:
        return
    print_text(f"\n{colorize('annotations', 'bold')}")
    for job, annotation in annotations[:ANNOTATIONS_SHOWN]:
        _print_annotation(names[job], annotation)
    if len(annotations) > ANNOTATIONS_SHOWN:
        print_text(colorize(f"  … {len(annotations) - ANNOTATIONS_SHOWN} more: see --json", "dim"))


def _print_annotation(job: str, annotation: AnnotationDocument) -> None:
    symbol, color = ANNOTATION_STYLES[annotation["level"]]
    location = ":".join(str(part) for part in (annotation["file"], annotation["line"], annotation["column"]) if part)
    heading = "  ".join(
        part for part in (colorize(job, "dim"), location, colorize(annotation["title"], "bold")) if part
    )
    lines = annotation["message"].strip().splitlines()
    if len(lines) == 1:
        print_note(f"  {colorize(symbol, color)} {heading}  {lines[0]}")
        return
    print_text(f"  {colorize(symbol, color)} {heading}")
    for line in lines[:LINES_SHOWN]:
        print_text(f"      {line}")
    if len(lines) > LINES_SHOWN:
        print_text(colorize(f"      … {format_count(len(lines) - LINES_SHOWN, 'line')} more", "dim"))


def _iter_annotations(jobs: Sequence[JobStepsDocument]) -> Iterator[tuple[str, AnnotationDocument]]:
    for job in jobs:
        for step in job["steps"]:
            for annotation in step["annotations"]:
                # The failure reason is already shown next to the step.
                if annotation["message"] != step["reason"]:
                    yield job["id"], annotation


def format_rerun_command(run: RunDocument) -> str:
    """Return the command that reruns the failed jobs."""
    if "folder" in run:  # a local run
        return f"coterie run --resume {run['run']}"
    # The job that produced a lost artifact must run again too.
    lacks_artifact = any(classify(job["status"], job["reason"]) == "artifact-unavailable" for job in run["jobs"])
    only_failed = run["placement"] == "job" and not lacks_artifact
    return f"coterie rerun {shorten_run_id(run['run'])}" + (" --failed" if only_failed else "")


def should_suggest_rerun(run: RunDocument) -> bool:
    """Return False if a rerun would be refused, or would repeat or undo the deployment of a run that replaced this."""
    is_obsolete = run.get("overtaken_by") or any(has_yielded(job["reason"]) for job in run["jobs"])
    return run.get("can_rerun", True) and not is_obsolete


def has_yielded(reason: str) -> bool:
    """Return whether a job with this reason was cancelled because its run had become obsolete."""
    return reason == EVENT_LOST or is_withdrawal(reason) or is_overtaken(reason)


def print_hints(run: RunDocument, jobs: Sequence[JobStepsDocument]) -> None:
    """Print suggested follow-up commands."""
    name = shorten_run_id(run["run"])
    hints: list[str] = []
    if failed := [job["id"] for job in run["jobs"] if is_failed_job(job["status"], job["reason"])]:
        callers = {job.rpartition(CALL_SEPARATOR)[0] for job in failed}  # their logs only list the called jobs
        is_list = any(job.get("is_dispatcher") for job in run["jobs"])  # its items write to the logs of all pilots
        hints.append(f"logs: coterie logs {name}" + ("" if is_list else f" {quote(min(set(failed) - callers))}"))
    if any(step["summary"] is None for job in jobs for step in job["steps"]):
        hints.append(f"summary: coterie summary {name}")
    if counterpart := run.get("duplicate_of"):
        hints.append(f"this run is a duplicate; see: coterie status {shorten_run_id(counterpart)}")
    elif run["status"] in ("failure", "cancelled") and should_suggest_rerun(run):
        hints.append(f"rerun: {format_rerun_command(run)}")
    elif run["status"] in ("failure", "cancelled") and (newer := run.get("overtaken_by")):
        hints.append(f"a rerun may roll back a newer deployment; see: coterie status {shorten_run_id(newer)}")
    if failed and run["ended_at"] and "folder" not in run and not counterpart and should_suggest_rerun(run):
        hints.append(f"debug: {format_rerun_command(run)} --debug")
    if hints:
        print()
        for hint in hints:
            print_note(colorize(hint, "dim"))
