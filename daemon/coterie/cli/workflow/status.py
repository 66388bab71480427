"""`coterie workflow status`: a run on one screen, with its jobs, their steps, and what they point out."""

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
    help=f"Show all steps: also of jobs that did not fail, and of an execution more than {STEPS_SHOWN}.",
)
def status(socket: Path | None, as_json: bool, run: str, everything: bool) -> None:
    """Show one run with its jobs, or one execution with its steps.

    Of a run the steps of failed jobs are shown, and the errors, warnings and notices of all.

    RUN is an id or its unique beginning; of executions also @last, @last-failed, or the id of a workflow, meaning its
    newest. With --json the steps are in `steps`, those of a run by job.
    """
    client, document = find_run(socket, run)
    if is_execution(document):
        _execution(client, document, everything, as_json)
        return
    begun = any(job["ended_at"] for job in document["jobs"])
    jobs = client.run_steps(document["run"])["jobs"] if begun else []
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
    """The run, its jobs, and why each failed; `names` says what to call each peer."""
    run, names = text_alone(run), text_alone(names)
    took = f", took {duration(seconds_between(run['submitted_at'], run['ended_at']))}" if run["ended_at"] else ""
    by = f"by {names.get(run['submitter'], short_peer(run['submitter']))}" if run["submitter"] else "on this machine"
    event = occasion_in_words(run.get("occasion")) or run["event"]
    show(folded(f"{status_sign(run['status'])}  {paint(run['workflow'], 'bold')}  {run['run']}", 2))
    circumstances = f"{event} {by}, {age(run['submitted_at'])}{took}"
    show(f"  {paint(folded(circumstances, 2), 'dim')}")
    if original := run.get("rerun_of"):
        show(paint(f"  attempt {run['run_attempt']}: runs {short_run(original)} again", "dim"))
    print()
    headings = ["job", "status", "peer", "try", "took", "note"]
    print_table(headings, [_row(job, names) for job in run["jobs"]], spare=["try", "peer"])
    for line in refused_jobs(run, names):
        show(line)


def refused_jobs(run: RunDocument, names: Mapping[str, str]) -> Iterator[str]:
    """The jobs that no member may run, with the reason of each machine; those with the same reasons together."""
    alike = dict[tuple[str, ...], list[str]]()
    for job in run["jobs"]:
        if reasons := tuple(describe_rejections(job, names)):
            alike.setdefault(reasons, []).append(job["id"])
    for reasons, jobs in alike.items():
        yield f"no member may run {listed(jobs)}:"
        yield from (f"  {reason}" for reason in reasons)


def job_note(job: JobDocument) -> str:
    """The reason why a job failed, or what it does now."""
    if job["reason"]:
        return job["reason"]
    if earlier_run := job.get("kept_from"):
        return f"kept from {short_run(earlier_run)}"
    return str((job["step"] if job["status"] == "running" else job.get("approval")) or "")


def peer_of(job: JobDocument, names: Mapping[str, str]) -> str:
    """The peer that holds or held the job."""
    return names.get(job["peer"], short_peer(job["peer"])) if job["peer"] else ""


def _row(job: JobDocument, names: Mapping[str, str]) -> list[str]:
    attempt = str(job["attempt"]) if job["attempt"] else ""
    return [job["id"], status_sign(job["status"]), peer_of(job, names), attempt, ran_for(job), job_note(job)]


def print_steps(run: RunDocument, jobs: Sequence[JobStepsDocument], everything: bool) -> None:
    """The steps of failed jobs, or with `everything` of all; then what was pointed out, the errors first."""
    run, jobs = text_alone(run), text_alone(jobs)
    failed = {job["id"] for job in run["jobs"] if job["status"] in ("failure", "cancelled")}
    for job in jobs:
        if job["missing"]:
            show(f"\n{paint(job['id'], 'bold')}  {paint('its steps cannot be had now: ' + job['missing'], 'dim')}")
        elif everything or job["id"] in failed:
            _print_job(job)
    _print_annotations(jobs)


def _print_job(job: JobStepsDocument) -> None:
    show(f"\n{paint(job['id'], 'bold')}")
    rows: list[list[str]] = []
    for step in job["steps"]:
        sign, colour = SIGNS[step["conclusion"]]
        took = "" if step["outcome"] == "skipped" else duration(seconds_between(step["started_at"], step["ended_at"]))
        note = step["reason"].partition("\n")[0]
        if step["outcome"] != step["conclusion"]:
            note = f"failed, but may: {note}"
        rows.append([paint(sign, colour), step["name"], took, paint(note, "dim")])
    if rows:
        print_table(["", "", "", ""], rows)


def _print_annotations(jobs: Sequence[JobStepsDocument]) -> None:
    found = sorted(_annotations(jobs), key=lambda each: list(LEVELS).index(each[1]["level"]))
    if not found:
        return
    show(f"\n{paint('annotations', 'bold')}")
    for job, annotation in found[:ANNOTATIONS_SHOWN]:
        _print_annotation(job, annotation)
    if len(found) > ANNOTATIONS_SHOWN:
        show(paint(f"  … {len(found) - ANNOTATIONS_SHOWN} more: see --json", "dim"))


def _print_annotation(job: str, annotation: AnnotationDocument) -> None:
    sign, colour = LEVELS[annotation["level"]]
    place = ":".join(str(part) for part in (annotation["file"], annotation["line"], annotation["column"]) if part)
    heading = "  ".join(part for part in (paint(job, "dim"), place, paint(annotation["title"], "bold")) if part)
    lines = annotation["message"].strip().splitlines()
    if len(lines) == 1:
        show(f"  {paint(sign, colour)} {heading}  {lines[0]}")
        return
    show(f"  {paint(sign, colour)} {heading}")
    for line in lines[:LINES_SHOWN]:
        show(f"      {line}")
    if len(lines) > LINES_SHOWN:
        show(paint(f"      … {count(len(lines) - LINES_SHOWN, 'line')} more", "dim"))


def _annotations(jobs: Sequence[JobStepsDocument]) -> Iterator[tuple[str, AnnotationDocument]]:
    for job in jobs:
        for step in job["steps"]:
            for annotation in step["annotations"]:
                # Why the step failed stands beside it already.
                if annotation["message"] != step["reason"]:
                    yield job["id"], annotation


def rerun_command(run: RunDocument) -> str:
    """The command that runs the failed jobs again."""
    if "folder" in run:  # `coterie run` kept it on this machine
        return f"coterie workflow run --resume {run['run']}"
    return f"coterie workflow rerun {short_run(run['run'])}" + (" --failed" if run["placement"] == "job" else "")


def print_hints(run: RunDocument, jobs: Sequence[JobStepsDocument]) -> None:
    """Prints the commands that tell more."""
    name = short_run(run["run"])
    hints: list[str] = []
    if failed := [job["id"] for job in run["jobs"] if job["status"] == "failure"]:
        hints.append(f"output: coterie workflow logs {name} {quote(min(failed))}")
    if any(step["summary"] is None for job in jobs for step in job["steps"]):
        hints.append(f"summary: coterie workflow summary {name}")
    if run["status"] in ("failure", "cancelled"):
        hints.append(f"again: {rerun_command(run)}")
    if hints:
        print()
        for hint in hints:
            print(paint(hint, "dim"))
