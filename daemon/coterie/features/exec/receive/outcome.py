"""Delivers a run that has ended, says what has failed, and chooses the exit code."""

import os
import re
import shlex
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING

from coterie.cli.render.formatting import seconds_between
from coterie.cli.render.output import print_message
from coterie.client.calls.client import Client
from coterie.features.exec.invocation import SINGLE_ARTIFACT
from coterie.features.exec.local.records import Destination
from coterie.features.exec.receive.changes.received import ItemResult, ReceivedChanges
from coterie.features.exec.receive.shortened_lists import print_some
from coterie.features.exec.receive.shown_output import ShownOutput
from coterie.formats.command_outputs import ADVICE_OUTPUT, EXIT_CODE_OUTPUT, FAULT_OUTPUT, WARNINGS_OUTPUT
from coterie.formats.humanize import format_count, format_names
from coterie.formats.input_index import INDEX_ARTIFACT
from coterie.formats.map_progress import TEXT_CHARS_MAX
from coterie.source.attributes import ATTRIBUTES_ARTIFACT
from coterie_protocols.names import RUN_CHARS_SHOWN

if TYPE_CHECKING:
    from coterie.features.exec.changes.target import ChangeTarget
    from coterie.features.exec.local.collection import Receipt
    from coterie.features.exec.local.done_file import DoneFile
    from coterie.features.exec.receive.delivery import Delivery, Failure
    from coterie.features.exec.receive.local_files import DeliveryNotes, Notes
    from coterie.formats.documents import RunDocument


@dataclass(frozen=True, slots=True)
class DeliveryOptions:
    destination: Destination
    force: bool
    failed_file: Path | None
    is_unordered: bool = False
    as_json: bool = False
    """Whether to print a record for each item of a list, instead of its output."""
    change_target: "ChangeTarget | None" = None
    writes_files: bool = True
    done: "DoneFile | None" = None
    first_run: str = ""
    shown: ShownOutput = field(default_factory=ShownOutput)
    """What one command has printed while it ran, which its delivery must not repeat."""
    is_reading: bool = False
    """Whether the command is `coterie output`, which starts nothing."""
    receipt: "Receipt | None" = None
    """With `--new`, what has arrived of this run. It decides what is skipped, even if there is a `done` record."""

    @property
    def list_options(self) -> str:
        """The options in use that only a list on the queue supports."""
        values = {"--json": self.as_json, "--unordered": self.is_unordered, "--done": self.done}
        return " and ".join(name for name, value in values.items() if value)

    def format_retry(self, run: str) -> str:
        """With a record, the user's own command is safest, because it appends to the file that has the other items."""
        if self.done is not None and not self.is_reading:
            return "run this command again"
        return f"coterie exec --resume {run[:RUN_CHARS_SHOWN]}{self._done_option}"

    def format_delivery(self, run: str) -> str:
        """Return the command that delivers the rest of a run."""
        return format_output(run) + self._done_option

    @property
    def _done_option(self) -> str:
        return "" if self.done is None else f" --done {shlex.quote(str(self.done.path))}"


def format_output(run: str) -> str:
    return f"coterie output {run[:RUN_CHARS_SHOWN]}"


def print_left_hints(run: str, advice: str) -> None:
    print_message(f"hint: {advice}")
    print_message(f"to fetch what was kept: {format_output(run)} --left DIR")


def conclude(client: Client, run: "RunDocument", options: DeliveryOptions, scratch: Path) -> int:
    shown = options.shown
    outputs = run["jobs"][0]["outputs"]
    fault = outputs.get(FAULT_OUTPUT, "")
    if fault and not outputs.get(ADVICE_OUTPUT) and not options.is_reading:  # its results would replace right ones
        print_message(f"error: {fault}")
        print_message("hint: add --stdin to send it, or </dev/null if the command needs none")
        print_message(f"for its results without any input: {format_output(run['run'])}")
        return 1
    artifacts = client.list_stored_artifacts(run["run"])
    artifacts -= {ATTRIBUTES_ARTIFACT, INDEX_ARTIFACT}  # the run has started with them
    failures: list[Failure] = []
    names: list[str] = []
    has_all_files = True
    with shown.open_final_version():
        if artifacts:
            from coterie.features.exec.receive.delivery import Delivery
            from coterie.features.exec.receive.local_files import LocalFiles
            from coterie.features.exec.receive.output_merge import MergeOptions

            changes = ReceivedChanges(options.change_target, scratch)
            files = LocalFiles(options.destination if options.writes_files else None, options.force, changes)
            merge = None
            if options.writes_files:
                merge = MergeOptions(options.destination, options.first_run, options.force, run["status"] != "success")
            delivery = Delivery(client, run["run"], artifacts, files, shown.stdout, scratch, merge)
            has_printed = options.receipt is not None and options.receipt.has_printed(None)
            log = options.receipt and options.receipt.continue_log(shown.stdout)
            failures = _deliver(delivery, _discard if has_printed else (log or shown).write)
            names = delivery.unpacked
            has_all_files = report_files(files.notes, run)
            changes.add_result(_describe_result(run))
            if not files.notes.conflicts:  # the change may delete a file that the command has moved to its output
                with delivery.open():
                    has_all_files &= deliver_changes(changes, delivery)
    if options.receipt is not None:
        written = [Path(options.destination.directory, name) for name in names]
        options.receipt.add(None, written, has_files=has_all_files)
        options.receipt.commit(shown.stdout, is_complete=has_all_files)
    if options.failed_file is not None:
        options.failed_file.write_bytes(b"".join(os.fsencode(failure.item) + b"\n" for failure in failures))
    for warning in outputs.get(WARNINGS_OUTPUT, "").splitlines():
        print_message(f"warning: {warning}")
    if fault:
        print_message(f"error: {fault}")
    if advice := outputs.get(ADVICE_OUTPUT):
        print_left_hints(run["run"], advice)
    if run["status"] == "success" and not failures:
        if not has_all_files:
            return 1
        shown.stdout.raise_if_closed()
        return 0
    code = outputs.get(EXIT_CODE_OUTPUT, "")
    if re.fullmatch(r"[1-9][0-9]{0,2}", code):
        return min(int(code), 255)
    if run["status"] == "cancelled" and run["kind"] == "command" and SINGLE_ARTIFACT not in artifacts:
        print_message("the command has stored no output; a retry also delivers any that was saved with its --state")
    _report_failures(run, failures)
    if run["kind"] == "batches":
        print_message("to retry: list the remaining items with --failed FILE, and repeat the command for those")
    else:
        print_message(f"to retry: {options.format_retry(run['run'])}")
    return 1


def _describe_result(run: "RunDocument") -> ItemResult:
    job = run["jobs"][0]
    duration_s = seconds_between(job["started_at"], job["ended_at"])
    return ItemResult(1, run["workflow"], run["status"] == "success", duration_s, run.get("run_attempt", 1))


def _discard(data: bytes) -> None:
    """Take the standard output that an earlier delivery has printed."""


def _deliver(delivery: "Delivery", write_stdout: Callable[[bytes], None]) -> "list[Failure]":
    with delivery.open():
        if SINGLE_ARTIFACT in delivery.artifacts:
            delivery.unpack(SINGLE_ARTIFACT, 1, write_stdout)
            return []
        from coterie.features.exec.receive.lists.batches import deliver_batches

        return deliver_batches(delivery)


def _format_notes(names: "Notes") -> str:
    if names.total == len(names):
        return format_names(names)
    return f"{names[0]} and {names.total - 1:,} more"


def report_files(files: "DeliveryNotes", run: "RunDocument", *, is_repeatable: bool = False) -> bool:
    """Return whether all were written. A command that `is_repeatable` has a record, which any other would bypass."""
    print_some([f"error: {problem}" for problem in files.problems], files.problems.total)
    has_failed = run["status"] != "success"
    output = format_output(run["run"])
    if files.replaced and has_failed and run["kind"] != "list":
        print_message(f"the run did not succeed, but has replaced {_format_notes(files.replaced)}")
        print_message("hint: to get an earlier run's files back, find it in `coterie list`: coterie output RUN --force")
    if files.edited:
        print_message(f"earlier results that you have edited were not removed: {_format_notes(files.edited)}")
    if files.stale_journals:
        print_message(f"the journals of replaced databases were renamed: {_format_notes(files.stale_journals)}")
    if files.without_metadata:
        print_message(f"warning: cannot set the time or the mode of {_format_notes(files.without_metadata)}")
    if files.changed:
        print_message(f"error: files that were changed locally were kept: {_format_notes(files.changed)}")
        remedy = "repeat this command with" if is_repeatable else f"run: {output}"
        print_message(f"hint: to replace them, {remedy} --force")
    if files.conflicts:
        names = _format_notes(files.conflicts)
        print_message(f"error: no file was written, because the command has not seen what is here in {names}")
        print_message(f"hint: the result is kept with the run; to replace those files, run: {output} --force")
        print_message(f"hint: to compare first, run this in another directory: {output} --output DIR")
    if files.unnamed:
        print_message(f"error: files outside the --output directories were not written: {_format_notes(files.unnamed)}")
        print_message(f"hint: to get them, name the directory in their paths: {output} --output DIR")
    return not (files.problems or files.changed or files.conflicts or files.unnamed)


def _report_failures(run: "RunDocument", failures: "Sequence[Failure]") -> None:
    failed = [failure for failure in failures if failure.row.state != "unfinished"]
    print_some([f"failed: {failure.item[:TEXT_CHARS_MAX]}: {failure.row.error}" for failure in failed])
    print_some([f"error: {problem}" for problem in _list_job_problems(run)])
    if failed:
        print_message(f"{format_count(len(failed), 'item')} failed")
    if len(failures) > len(failed):
        print_message(f"{format_count(len(failures) - len(failed), 'item')} did not finish")
    print_message(f"for the log: coterie logs {run['run'][:RUN_CHARS_SHOWN]} --log-failed")


def _list_job_problems(run: "RunDocument") -> list[str]:
    """Return the distinct reasons why jobs did not succeed, other than failed items."""
    jobs = run["jobs"]
    if maps := run.get("maps"):
        parts = [job for job in jobs if job["id"] in maps[0]["parts"] and job["status"] != "success"]
        troubled = [job for job in parts if job["id"] in maps[0]["troubled_parts"] or "problem" in job["outputs"]]
        jobs = troubled if parts else jobs
    problems = (job["outputs"].get("problem") or job["reason"] for job in jobs if job["status"] != "success")
    return list(dict.fromkeys(filter(None, problems)))


def deliver_changes(changes: ReceivedChanges, delivery: "Delivery") -> bool:
    """Return whether all have arrived. Raise UserError or OSError."""
    if changes.target is None:
        if changes.archives:
            print_message("error: the run has changed files of its project, which were not delivered")
            print_message(f"hint: in that project, add --apply or --branch PREFIX to: {format_output(delivery.run)}")
        changes.undelivered.update(changes.archives)
        return not changes.undelivered
    from coterie.features.exec.receive.changes.delivery import ChangeDelivery  # slow to import

    change_delivery = ChangeDelivery(changes.target, delivery, changes.archives, changes.note_edits)
    changes.undelivered = change_delivery.deliver(sorted(changes.results))
    return not changes.undelivered
