"""One use of `coterie exec` or `coterie output`: it starts, schedules, resumes or reads a run."""

import os
import shlex
import sys
import threading
from collections.abc import Callable, Iterable, Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING, Any, Final

from coterie.cli.render.formatting import format_duration, format_local_time, seconds_between
from coterie.cli.render.output import print_for_scripts, print_json, print_message, print_success, show_status
from coterie.cli.render.status_line import STATUS_LINE
from coterie.cli.runs.follow import RUN_FINISHED
from coterie.client.calls.client import Client
from coterie.features.exec.invocation import STEP
from coterie.features.exec.local.records import Destination, read_record, write_record
from coterie.features.exec.options import Options
from coterie.features.exec.receive.history import describe_retention, read_since
from coterie.features.exec.receive.outcome import DeliveryOptions, conclude, format_output
from coterie.features.exec.receive.shown_output import ShownOutput
from coterie.features.exec.receive.watching import (
    STARTING,
    RunUnfinished,
    is_stopping,
    name_machine,
    wait_for_run,
    wait_until_stopped,
)
from coterie.features.exec.send.independence import secure_inputs
from coterie_protocols.errors import NotFound, UserError
from coterie_protocols.names import RUN_CHARS_SHOWN

if TYPE_CHECKING:
    from coterie.features.exec.changes.target import ChangeTarget
    from coterie.features.exec.documents import ExecRunDocument
    from coterie.features.exec.local.collection import Receipt
    from coterie.features.exec.send.list_submission import ListSubmission
    from coterie.features.exec.send.submission import Submission
    from coterie.formats.documents import RunDocument

INTERRUPTED: Final = 130


@dataclass(frozen=True, slots=True)
class Session:
    """The methods return the exit code, and raise UserError or OSError."""

    client: Client
    delivery: DeliveryOptions
    detach: bool
    as_json: bool
    scratch: Path

    def start(self, options: Options) -> int:
        if options.has_items:
            return self._start_list(options)
        from coterie.features.exec.send.single_submission import SingleSubmission

        if self.delivery.list_options:
            problem = f"{self.delivery.list_options} cannot be used to wait for one command"
            raise UserError(problem, "add --each or --each-file, or omit it")
        submission = SingleSubmission(self.client, options, self.scratch)
        if options.dry_run:
            from coterie.features.exec.dry_run import print_dry_run

            print_dry_run(submission, as_json=self.as_json)
            return 0
        return self._submit(options, submission)

    def _start_list(self, options: Options) -> int:
        from coterie.features.exec.send.list_submission import ListSubmission

        submission = ListSubmission(self.client, options, self.scratch, self.delivery.done)
        repetition = None
        if self.delivery.done is not None:
            from coterie.features.exec.repetition.selection import Repetition  # slow to import

            repetition = Repetition(self.client, options, submission, self.delivery, self.scratch)
        review = repetition.select() if repetition else None
        if options.dry_run:
            from coterie.features.exec.dry_run import print_dry_run

            print_dry_run(submission, review, as_json=self.as_json)
            return 0
        code = self._submit_list(options, submission)
        if repetition is not None and not code:
            repetition.drop_outdated_chunks()
        return code

    def keep_output(self, *, is_partial: bool = False) -> AbstractContextManager[None]:
        """Enclose the other methods, if they deliver results. See `earlier_output.py`."""
        delivery = self.delivery
        if delivery.done is None:
            return nullcontext()
        from coterie.features.exec.receive.lists.earlier_output import keep_output

        stdout = delivery.shown.stdout
        return keep_output(
            self.client, delivery.done, stdout, self.scratch, as_json=delivery.as_json, is_partial=is_partial
        )

    def _submit_list(self, options: Options, submission: "ListSubmission") -> int:
        done = self.delivery.done
        if not submission.item_count:
            print_message(
                f"{'all items are done' if submission.items else 'the list has no items'}, so nothing was started"
            )
            if self.delivery.failed_file is not None:
                self.delivery.failed_file.write_bytes(b"")
            return 1 if self.detach or options.cron else 0
        is_continued = done is not None and bool(done.record.results) and not submission.subset.pending
        numbers = (position + 1 for position in submission.subset.positions) if is_continued else None
        return self._submit(options, submission, numbers)

    def _submit(self, options: Options, submission: "Submission", numbers: Iterable[int] | None = None) -> int:
        """If a list continues a record, only the branches with its items' `numbers` have to be free."""
        done = self.delivery.done
        with _hold_project(self.delivery.change_target, numbers):
            show_status("packing and sending the files")
            request = submission.upload()
            STATUS_LINE.clear()
        if options.cron:
            return self._register(str(options.name), request)
        run = self.client.submit(request)
        if done is not None:
            done.note_attended(run["run"], is_detached=self.detach)
            write_record(f"done {run['run']}", str(done.path.absolute()))
        if options.outputs:
            write_record(f"run {run['run']}", self.delivery.destination)
        target = self.delivery.change_target
        if target is not None:
            target = target._replace(first_run=run["run"])
            write_record(f"changes {run['run']}", target)
        state_name = options.name if options.state else None
        if self.detach:
            secure_inputs(self.client, run["run"], state_name)
        elif request["artifacts"]:
            threading.Thread(target=secure_inputs, args=(self.client, run["run"], state_name), daemon=True).start()
        return replace(self, delivery=replace(self.delivery, change_target=target, first_run=run["run"]))._finish(run)

    def _register(self, name: str, request: dict[str, Any]) -> int:
        registration = self.client.register({"name": name, "overlap": "skip", "submit": request})
        write_record(f"name {name}", self.delivery.destination)
        if self.as_json:
            print_json(registration)
        next_at = registration["schedules"][0]["next_at"]
        outlook = f"its next run is at {format_local_time(next_at)}" if next_at else "no date matches its schedule"
        print_success(f"scheduled {name} with the current files; {outlook}")
        print_message(f"to start a run now: coterie trigger -w {name}")
        print_message(f"for its latest output: coterie output {name}")
        print_message(f"for that of all runs, once each: coterie output {name} --new")
        print_message(describe_retention(self.client, has_record=self.delivery.done is not None))
        print_message(f"to stop it: coterie unregister {name}")
        return 0

    def resume(self, target: str) -> int:
        named = self._find_named(target)
        found = named or self._find_run(target)
        run = self.client.run(found["run"])
        self._check_list_options(run)
        self._require_same_record(found)
        has_tolerated = run["status"] == "success" and run["kind"] == "list" and run["maps"][0]["failed"]
        if named is None and (has_tolerated or run["status"] in ("failure", "cancelled")):
            wait_until_stopped(self.client, run)
            run = self.client.rerun(run["run"], {"failed": True, "job": STEP if run["kind"] == "list" else None})
        if self.delivery.done is not None:
            self.delivery.done.note_attended(found["first_run"], is_detached=self.detach)
        return replace(self, delivery=self._recall_delivery(found))._finish(run)

    def read(self, target: str | None, *, follow: bool) -> int:
        """Deliver a run. This changes nothing in the coterie, so Ctrl-C does not cancel the run either."""
        found = self._find(target)
        try:
            return self._read_found(found, is_named=target is not None, follow=follow)
        except KeyboardInterrupt:
            if self.client.away_since is not None:
                print_message(self._describe_continuation(found["run"]))
            raise

    def fetch_left(self, target: str | None, directory: Path) -> int:
        """Maps keep such files too, so the target can be any run."""
        from coterie.cli.runs.targets import find_run_with, get_target_id
        from coterie.features.exec.receive.left_files import fetch_left_files

        if target is None:
            run_id = self._find_newest()["run"]
        elif named := self._find_named(target):
            run_id = named["run"]
        else:
            run_id = get_target_id(find_run_with(self.client, target)[1])
        run = wait_until_stopped(self.client, self.client.run(run_id))
        dispatchers = [job for job in run["jobs"] if job.get("is_dispatcher")]
        if not dispatchers or not all(job["ended_at"] for job in dispatchers):  # a map raises before its pilots end
            _require_finished(run)
        return fetch_left_files(self.client, run, directory, self.scratch, force=self.delivery.force)

    def read_since(self, name: str, since_s: float, *, follow: bool) -> int:
        return read_since(self.client, name, since_s, partial(self._read_one_of_many, follow=follow))

    def read_new(self, name: str, skipped: Sequence[str], *, follow: bool) -> int:
        from coterie.features.exec.receive.new_runs import read_new

        return read_new(self.client, name, skipped, self._read_one_of_many, follow=follow)

    def _read_one_of_many(
        self, found: "ExecRunDocument", receipt: "Receipt | None" = None, *, follow: bool = False
    ) -> int:
        with TemporaryDirectory(dir=self.scratch) as scratch:
            delivery = replace(self.delivery, shown=ShownOutput(), receipt=receipt)
            session = replace(self, delivery=delivery, scratch=Path(scratch))
            return session._read_found(found, is_named=True, follow=follow)

    def _read_found(self, found: "ExecRunDocument", *, is_named: bool, follow: bool) -> int:
        run = self.client.run(found["run"])
        self._check_list_options(run)
        if run["kind"] == "list":
            run = wait_until_stopped(self.client, run)  # a dispatcher needs only a moment for its last commit
            delivery = self._recall_delivery(found)
            return replace(self, delivery=delivery)._read_list(run, is_named=is_named, follow=follow)
        if follow:
            run = wait_for_run(self.client, run["run"], self.delivery.shown)
        elif _has_finished(run):
            run = wait_until_stopped(self.client, run)  # its result may be held back
        _require_finished(run)
        _introduce(run, is_named=is_named)
        delivery = self._recall_delivery(found)
        return conclude(self.client, run, delivery, self.scratch)

    def _read_list(self, run: "RunDocument", *, is_named: bool, follow: bool) -> int:
        from coterie.features.exec.receive.lists.following import ListDelivery

        with ListDelivery(self.client, run["run"], self.delivery, self.scratch) as results:
            if follow:
                run = results.follow()
            if not _has_finished(run):
                results.deliver_rest()
                results.report_files(run)
            _require_finished(run)
            _introduce(run, is_named=is_named)
            return results.conclude(run)

    def _check_list_options(self, run: "RunDocument") -> None:
        if self.delivery.list_options and run["kind"] != "list":
            raise UserError(
                f"{self.delivery.list_options} cannot be used for one command, or for a list in batches", "omit it"
            )

    def _require_same_record(self, found: "ExecRunDocument") -> None:
        """A retry without it would print the finished items again, and the next command would repeat the others."""
        path = read_record(f"done {found['first_run']}")
        if path is not None and self.delivery.done is None:
            raise UserError(
                "the run was started with --done", f"repeat its command, or add --done {shlex.quote(str(path))}"
            )

    def _find(self, target: str | None) -> "ExecRunDocument":
        if target is None:
            return self._find_newest()
        return self._find_named(target) or self._find_run(target)

    def _find_named(self, name: str) -> "ExecRunDocument | None":
        found: ExecRunDocument = self.client.get("/v1/exec", name=name)
        if not found["run"]:
            return None
        if not found["is_own"]:
            print_message(f"the latest run of {name} is a command of {found.get('owner', 'another machine')}")
        if found.get("is_superseded"):
            print_message(f"warning: {name} has not run since it was scheduled again, so this is its earlier command")
        return found

    def _find_run(self, target: str) -> "ExecRunDocument":
        from coterie.cli.runs.targets import find_run_with, get_target_id

        _, document = find_run_with(self.client, target)
        found: ExecRunDocument = self.client.get("/v1/exec", run=get_target_id(document))
        return found

    def _find_newest(self) -> "ExecRunDocument":
        found: ExecRunDocument = self.client.get("/v1/exec", newest=True)
        if not found["run"]:
            raise NotFound("this machine has not started a command yet", "name a run of `coterie list`, or a schedule")
        return found

    def _recall_delivery(self, found: "ExecRunDocument") -> DeliveryOptions:
        """Add what this user has asked for at the submission."""
        delivery = replace(self.delivery, first_run=found["first_run"])
        if not delivery.writes_files:
            return delivery
        return replace(delivery, destination=self._find_destination(found), change_target=self._find_target(found))

    def _find_target(self, found: "ExecRunDocument") -> "ChangeTarget | None":
        named = self.delivery.change_target
        if named is not None:
            return named._replace(first_run=found["first_run"], repeats=True)
        record = read_record(f"changes {found['first_run']}") if found["is_own"] else None
        if record is None:
            return None
        from coterie.features.exec.changes.target import ChangeTarget

        return ChangeTarget(*record)

    def _find_destination(self, found: "ExecRunDocument") -> Destination:
        if self.delivery.destination.outputs or not found["is_own"]:
            return self.delivery.destination
        record = read_record(f"run {found['first_run']}") or read_record(f"name {found['schedule']}")
        destination = Destination(*record) if record else self.delivery.destination
        if destination.outputs and destination.directory != os.getcwd():
            print_message(f"the run's files go to {destination.directory}; to get them here, add --output")
        return destination

    def _finish(self, run: "RunDocument") -> int:
        run_id = run["run"]
        if self.detach:
            if self.as_json:
                print_json(run)
            else:
                print_for_scripts(run_id)
            print_success(f"submitted the command; for its output: {self.delivery.format_delivery(run_id)} --follow")
            return 0
        if run["kind"] != "list":
            wait = partial(wait_for_run, self.client, run_id, self.delivery.shown)
            return self._attend(run_id, wait, lambda run: conclude(self.client, run, self.delivery, self.scratch))
        from coterie.features.exec.receive.lists.following import ListDelivery

        with ListDelivery(self.client, run_id, self.delivery, self.scratch) as results:
            return self._attend(run_id, results.follow, results.conclude)

    def _attend(self, run_id: str, wait: "Callable[[], RunDocument]", deliver: "Callable[[RunDocument], int]") -> int:
        """Wait for a run, which Ctrl-C cancels, and deliver it."""
        try:
            print_message(f"waiting for run {run_id[:RUN_CHARS_SHOWN]}")
            show_status(STARTING)
            run = wait()
        except KeyboardInterrupt:
            if self.client.away_since is not None:
                print_message(f"cannot cancel without the daemon, so {self._describe_continuation(run_id)}")
                return INTERRUPTED
            self.client.cancel(run_id, "it was interrupted")
            print_message(f"cancelled; to continue: {self.delivery.format_retry(run_id)}")
            if self.delivery.failed_file is not None:  # its list is of use only with the other items' output
                deliver(wait_until_stopped(self.client, self.client.run(run_id)))
            elif self.delivery.done is None:  # otherwise, items would count as done once a terminal has shown them
                print_message(f"for what has finished: {format_output(run_id)}")
            return INTERRUPTED
        except UserError as error:
            error.hint = self._describe_continuation(run_id)
            raise
        code = deliver(run)
        if not code and run["kind"] == "command" and sys.stderr.isatty():
            self._print_place(run)
        return code

    def _describe_continuation(self, run_id: str) -> str:
        return f"the run continues; for its output: {self.delivery.format_delivery(run_id)} --follow"

    def _print_place(self, run: "RunDocument") -> None:
        """This is only for a terminal, because a program expects the standard error of one command to be its own."""
        duration = format_duration(seconds_between(run["submitted_at"], run["ended_at"]))
        print_success(f"done on {name_machine(self.client, run['jobs'][0]['peer'] or '')} in {duration}")


def _hold_project(target: "ChangeTarget | None", numbers: Iterable[int] | None) -> AbstractContextManager[None]:
    """The submitted tree must not have a part of another run's change."""
    if target is None:
        return nullcontext()
    from coterie.features.exec.receive.changes.transaction import lock_project
    from coterie.features.exec.send.repository import require_free_prefix

    if target.prefix:
        require_free_prefix(target, numbers)
    return lock_project(Path(target.root))


def _has_finished(run: "RunDocument") -> bool:
    return run["status"] in RUN_FINISHED and not is_stopping(run)


def _require_finished(run: "RunDocument") -> None:
    if not _has_finished(run):
        short_id = run["run"][:RUN_CHARS_SHOWN]
        raise RunUnfinished(f"run {short_id} has not finished", f"to wait for it: {format_output(short_id)} --follow")


def _introduce(run: "RunDocument", *, is_named: bool) -> None:
    if not is_named or run["status"] != "success":
        short_id = run["run"][:RUN_CHARS_SHOWN]
        print_message(f"run {short_id} ({run['workflow']}): {run['status']}; for its log: coterie logs {short_id}")
