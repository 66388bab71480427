"""`coterie workflow status`: a run with its jobs, steps and annotations."""

from collections.abc import Iterator, Mapping, Sequence
from itertools import islice
from pathlib import Path
from shlex import quote

import click

from coterie.cli.options import daemon_options, run_argument
from coterie.cli.render.formatting import (
    age,
    count,
    duration,
    peer_names,
    ran_for,
    seconds_between,
    short_peer,
    short_run,
)
from coterie.cli.render.output import SIGNS, folded, paint, print_json, print_table, show, status_sign
from coterie.cli.render.terminal_text import text_alone
from coterie.cli.workflow.registrations import occasion_in_words
from coterie.cli.workflow.targets import find_run, is_execution
from coterie.client.calls.client import Client
from coterie.cluster.diagnosis.waiting import describe_rejections
from coterie.formats.documents import AnnotationDocument, ExecutionDocument, JobDocument, JobStepsDocument, RunDocument
from coterie.formats.humanize import listed

STEPS_SHOWN = 50
ANNOTATIONS_SHOWN = 20
LINES_SHOWN = 5
LEVELS = {"error": ("✗", "red"), "warning": ("!", "yellow"), "notice": ("i", "cyan")}


@click.command("status", epilog="Example:  coterie workflow status 3fk2 --json | jq -r .status")
@daemon_options
@run_argument
@click.option(
    "--all",
    "everything",
    is_flag=True,
    help=f"Show the steps of all jobs, or more than {STEPS_SHOWN} steps of an execution.",
)
def status(socket: Path | None, as_json: bool, run: str, everything: bool) -> None:
    """Show a run with its jobs, or an execution with its steps.

    For a run, also shows the steps of failed jobs and all errors, warnings and notices.

    RUN is an ID or a unique prefix of one. For executions, it can also be @last, @last-failed, or a workflow ID, which
    selects that workflow's newest execution. With --json, the steps are in `steps`, grouped by job for a run.
    """
    client, document = find_run(socket, run)
    if is_execution(document):
        _execution(client, document, everything, as_json)
        return
    has_finished_jobs = any(job["ended_at"] for job in document["jobs"])
    jobs = client.run_steps(document["run"])["jobs"] if has_finished_jobs else []
    if as_json:
        print_json({**document, "steps": jobs})
        return
    print_run(document, peer_names(client.members()))
    print_steps(document, jobs, everything)
    print_hints(document, jobs)


def _execution(client: Client, document: ExecutionDocument, everything: bool, as_json: bool) -> None:
    from coterie.cli.render.execution_table import print_execution

    steps = list(islice(client.all_steps(document["id"]), None if everything else STEPS_SHOWN))
    if as_json:
        print_json({**document, "steps": steps})
    else:
        print_execution(document, steps, sum(document["counts"].values()) - len(steps))


def print_run(run: RunDocument, names: Mapping[str, str]) -> None:
    """Print a run, its jobs and their failure reasons. `names` maps peer IDs to names."""
    run, names = text_alone(run), text_alone(names)
    elapsed = f", took {duration(seconds_between(run['submitted_at'], run['ended_at']))}" if run["ended_at"] else ""
    submitter = (
        f"by {names.get(run['submitter'], short_peer(run['submitter']))}" if run["submitter"] else "on this machine"
    )
    event = occasion_in_words(run.get("occasion")) or run["event"]
    show(folded(f"{status_sign(run['status'])}  {paint(run['workflow'], 'bold')}  {run['run']}", 2))
    details = f"{event} {submitter}, {age(run['submitted_at'])}{elapsed}"
    show(f"  {paint(folded(details, 2), 'dim')}")
    if original := run.get("rerun_of"):
        show(paint(f"  attempt {run['run_attempt']}: rerun of {short_run(original)}", "dim"))
    print()
    headings = ["job", "status", "peer", "attempt", "duration", "note"]
    print_table(headings, [_row(job, names) for job in run["jobs"]], spare=["attempt", "peer"])
    for line in refused_jobs(run, names):
        show(line)


def refused_jobs(run: RunDocument, names: Mapping[str, str]) -> Iterator[str]:
    """List the jobs that no member can run, with each machine's reason. Jobs with the same reasons are grouped."""
    jobs_by_reasons = dict[tuple[str, ...], list[str]]()
    for job in run["jobs"]:
        if reasons := tuple(describe_rejections(job, names)):
            jobs_by_reasons.setdefault(reasons, []).append(job["id"])
    for reasons, jobs in jobs_by_reasons.items():
        yield f"no member can run {listed(jobs)}:"
        yield from (f"  {reason}" for reason in reasons)


def job_note(job: JobDocument) -> str:
    """Return a job's failure reason, or what it is currently doing."""
    if job["reason"]:
        return job["reason"]
    if earlier_run := job.get("kept_from"):
        return f"reused from {short_run(earlier_run)}"
    return str((job["step"] if job["status"] == "running" else job.get("approval")) or "")


def peer_of(job: JobDocument, names: Mapping[str, str]) -> str:
    """Return the name of the peer that runs or ran the job."""
    return names.get(job["peer"], short_peer(job["peer"])) if job["peer"] else ""


def _row(job: JobDocument, names: Mapping[str, str]) -> list[str]:
    attempt = str(job["attempt"]) if job["attempt"] else ""
    return [job["id"], status_sign(job["status"]), peer_of(job, names), attempt, ran_for(job), job_note(job)]


def print_steps(run: RunDocument, jobs: Sequence[JobStepsDocument], everything: bool) -> None:
    """Print the steps of failed jobs, or of all jobs with `everything`, and then the annotations, errors first."""
    run, jobs = text_alone(run), text_alone(jobs)
    failed = {job["id"] for job in run["jobs"] if job["status"] in ("failure", "cancelled")}
    for job in jobs:
        if job["missing"]:
            show(f"\n{paint(job['id'], 'bold')}  {paint('steps unavailable: ' + job['missing'], 'dim')}")
        elif everything or job["id"] in failed:
            _print_job(job)
    _print_annotations(jobs)


def _print_job(job: JobStepsDocument) -> None:
    show(f"\n{paint(job['id'], 'bold')}")
    rows: list[list[str]] = []
    for step in job["steps"]:
        symbol, color = SIGNS[step["conclusion"]]
        elapsed = (
            "" if step["outcome"] == "skipped" else duration(seconds_between(step["started_at"], step["ended_at"]))
        )
        note = step["reason"].partition("\n")[0]
        if step["outcome"] != step["conclusion"]:
            note = f"failed (continue-on-error): {note}"
        rows.append([paint(symbol, color), step["name"], elapsed, paint(note, "dim")])
    if rows:
        print_table(["", "", "", ""], rows)


def _print_annotations(jobs: Sequence[JobStepsDocument]) -> None:
    annotations = sorted(_annotations(jobs), key=lambda pair: list(LEVELS).index(pair[1]["level"]))
    if not annotations:
        return
    show(f"\n{paint('annotations', 'bold')}")
    for job, annotation in annotations[:ANNOTATIONS_SHOWN]:
        _print_annotation(job, annotation)
    if len(annotations) > ANNOTATIONS_SHOWN:
        show(paint(f"  … {len(annotations) - ANNOTATIONS_SHOWN} more: see --json", "dim"))


def _print_annotation(job: str, annotation: AnnotationDocument) -> None:
    symbol, color = LEVELS[annotation["level"]]
    location = ":".join(str(part) for part in (annotation["file"], annotation["line"], annotation["column"]) if part)
    heading = "  ".join(part for part in (paint(job, "dim"), location, paint(annotation["title"], "bold")) if part)
    lines = annotation["message"].strip().splitlines()
    if len(lines) == 1:
        show(f"  {paint(symbol, color)} {heading}  {lines[0]}")
        return
    show(f"  {paint(symbol, color)} {heading}")
    for line in lines[:LINES_SHOWN]:
        show(f"      {line}")
    if len(lines) > LINES_SHOWN:
        show(paint(f"      … {count(len(lines) - LINES_SHOWN, 'line')} more", "dim"))


def _annotations(jobs: Sequence[JobStepsDocument]) -> Iterator[tuple[str, AnnotationDocument]]:
    for job in jobs:
        for step in job["steps"]:
            for annotation in step["annotations"]:
                # The failure reason is already shown next to the step.
                if annotation["message"] != step["reason"]:
                    yield job["id"], annotation


def rerun_command(run: RunDocument) -> str:
    """Return the command that reruns the failed jobs."""
    if "folder" in run:  # a local run
        return f"coterie workflow run --resume {run['run']}"
    return f"coterie workflow rerun {short_run(run['run'])}" + (" --failed" if run["placement"] == "job" else "")


def print_hints(run: RunDocument, jobs: Sequence[JobStepsDocument]) -> None:
    """Print suggested follow-up commands."""
    name = short_run(run["run"])
    hints: list[str] = []
    if failed := [job["id"] for job in run["jobs"] if job["status"] == "failure"]:
        hints.append(f"logs: coterie workflow logs {name} {quote(min(failed))}")
    if any(step["summary"] is None for job in jobs for step in job["steps"]):
        hints.append(f"summary: coterie workflow summary {name}")
    if run["status"] in ("failure", "cancelled"):
        hints.append(f"rerun: {rerun_command(run)}")
    if hints:
        print()
        for hint in hints:
            print(paint(hint, "dim"))
