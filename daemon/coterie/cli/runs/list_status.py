"""`coterie status` for a command, a list or a map, which leaves out the jobs behind it."""

from collections.abc import Iterator, Mapping

from coterie.cli.render.formatting import (
    format_age,
    format_cancellation,
    format_duration,
    format_finality,
    get_run_conclusion,
    seconds_between,
    shorten_peer_id,
    shorten_run_id,
)
from coterie.cli.render.lists import (
    MACHINE_HEADINGS,
    find_list,
    format_machine_row,
    format_map_errors,
    format_result,
    format_wait,
)
from coterie.cli.render.output import colorize, format_status, print_note, print_table, print_text, wrap_to_terminal
from coterie.cli.render.terminal_text import flatten_line, sanitize_document
from coterie.cluster.diagnosis.waiting import describe_rejections
from coterie.formats.documents import MapDocument, RunDocument


def print_list_status(run: RunDocument, names: Mapping[str, str]) -> None:
    run = sanitize_document(run)
    status = format_status(get_run_conclusion(run)) + format_finality(run)
    print_text(wrap_to_terminal(f"{status}  {colorize(run['workflow'], 'bold')}  {shorten_run_id(run['run'])}", 2))
    starter = "its schedule" if run.get("occasion") else names.get(run["submitter"], shorten_peer_id(run["submitter"]))
    attempt = f", attempt {run['run_attempt']}" if run.get("rerun_of") else ""
    print_note(colorize(flatten_line(f"  started by {starter} {format_age(run['submitted_at'])}{attempt}"), "dim"))
    for line in describe_outcome(run, names):
        print_text(f"  {wrap_to_terminal(flatten_line(line), 2)}")
    if entry := find_list(run):
        _print_items(run, entry)
    print()
    for hint in _iter_hints(run, entry):
        print_note(colorize(hint, "dim"))


def describe_outcome(run: RunDocument, names: Mapping[str, str]) -> Iterator[str]:
    """Yield how far the run has got, and what has stopped or delays it."""
    entry = find_list(run)
    if entry is None:
        yield from _describe_command(run, names)
    elif entry["total"] is not None:
        yield format_result(run, entry) if run["ended_at"] else entry["summary"]
    if cancellation := format_cancellation(run, names):
        yield cancellation
    elif entry is not None:
        lister_failures = (job["reason"] for job in run["jobs"] if job["has_failed"] and entry["total"] is None)
        yield from filter(None, [entry["problem"] or next(lister_failures, "")])
    if wait := format_wait(run):
        yield f"not started yet: {wait}"
        yield from dict.fromkeys(reason for job in run["jobs"] for reason in describe_rejections(job, names))
    yield from filter(None, [run.get("finality_note")])
    yield from (f"warning: {warning}" for warning in run.get("warnings", ()))


def _describe_command(run: RunDocument, names: Mapping[str, str]) -> Iterator[str]:
    job = run["jobs"][0]
    if job["peer"]:
        machine = names.get(job["peer"], shorten_peer_id(job["peer"]))
        duration = format_duration(seconds_between(job["started_at"], job["ended_at"]))
        restarts = f", in its attempt {job['attempt']}" if job["attempt"] > 1 else ""
        yield f"{'ran' if job['ended_at'] else 'running'} on {machine} for {duration}{restarts}"
    if job["has_failed"]:
        code = job["outputs"].get("exit_code")
        yield job["outputs"].get("problem") or (f"exit code {code}" if code else job["reason"])


def _print_items(run: RunDocument, entry: MapDocument) -> None:
    is_running = entry["status"] == "running"
    if rows := [format_machine_row(machine, is_running=is_running) for machine in entry["machines"]]:
        print()
        used = [column for column in range(len(MACHINE_HEADINGS)) if any(row[column] for row in rows)]
        print_table([MACHINE_HEADINGS[column] for column in used], [[row[column] for column in used] for row in rows])
    if entry["failed"]:
        print()
    for line in format_map_errors(run, entry):
        print_note(line if line.startswith(" ") else colorize(line, "red"))


def _iter_hints(run: RunDocument, entry: MapDocument | None) -> Iterator[str]:
    name = shorten_run_id(run["run"])
    errors = entry["errors"] if entry else ()
    selection = f" --item {min(item['number'] for item in errors[0]['examples'])}" if errors else ""
    yield f"logs: coterie logs {name}{selection}"
    if run.get("is_command"):
        yield f"output: coterie output {name}{'' if run['ended_at'] else ' --follow'}"
    if run["ended_at"] and (run["status"] != "success" or errors):
        yield "retry: coterie " + (f"exec --resume {name}" if run.get("is_command") else f"rerun {name} --failed")
