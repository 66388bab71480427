"""`coterie exec`: submits or schedules a command."""

import threading
from collections.abc import Iterable
from contextlib import AbstractContextManager, nullcontext
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from coterie.cli.render.formatting import format_local_time
from coterie.cli.render.output import print_json, print_message, print_success, show_status
from coterie.cli.render.status_line import STATUS_LINE
from coterie.features.exec.local.records import write_record
from coterie.features.exec.options import Options
from coterie.features.exec.receive.history import describe_retention
from coterie.features.exec.send.independence import secure_inputs
from coterie.features.exec.session.attended_run import wait_or_detach
from coterie.features.exec.session.session import Session
from coterie_protocols.errors import UserError

if TYPE_CHECKING:
    from coterie.features.exec.changes.target import ChangeTarget
    from coterie.features.exec.send.list_submission import ListSubmission
    from coterie.features.exec.send.submission import Submission


def start(session: Session, options: Options) -> int:
    if options.has_items:
        return _start_list(session, options)
    from coterie.features.exec.send.single_submission import SingleSubmission

    if session.delivery.list_options:
        problem = f"{session.delivery.list_options} cannot be used to wait for one command"
        raise UserError(problem, "add --each or --each-file, or omit it")
    submission = SingleSubmission(session.client, options, session.scratch)
    if options.dry_run:
        from coterie.features.exec.dry_run import print_dry_run

        print_dry_run(submission, as_json=session.as_json)
        return 0
    return _submit(session, options, submission)


def _start_list(session: Session, options: Options) -> int:
    from coterie.features.exec.send.list_submission import ListSubmission

    done = session.delivery.done
    target = session.delivery.change_target
    if done is not None and done.record.origins and target is not None:
        from coterie.features.exec.local.edit_history import adopt_later_edits  # slow to import

        adopt_later_edits(target.root, done)
    submission = ListSubmission(session.client, options, session.scratch, done)
    repetition = None
    if done is not None:
        from coterie.features.exec.repetition.selection import Repetition  # slow to import

        repetition = Repetition(session.client, options, submission, session.delivery, session.scratch)
    review = repetition.select() if repetition else None
    if options.dry_run:
        from coterie.features.exec.dry_run import print_dry_run

        print_dry_run(submission, review, as_json=session.as_json)
        return 0
    code = _submit_list(session, options, submission)
    if repetition is not None and not code:
        repetition.drop_outdated_chunks()
    return code


def _submit_list(session: Session, options: Options, submission: "ListSubmission") -> int:
    done = session.delivery.done
    if not submission.item_count:
        reason = "all items are done" if submission.items else "the list has no items"
        print_message(f"{reason}, so nothing was started")
        if session.delivery.failed_file is not None:
            session.delivery.failed_file.write_bytes(b"")
        return 1 if session.detach or options.cron else 0
    is_continued = done is not None and bool(done.record.results) and not submission.subset.pending
    numbers = (position + 1 for position in submission.subset.positions) if is_continued else None
    return _submit(session, options, submission, numbers)


def _submit(session: Session, options: Options, submission: "Submission", numbers: Iterable[int] | None = None) -> int:
    """If a list continues a record, only the branches with its items' `numbers` have to be free."""
    done = session.delivery.done
    with _hold_project(session.delivery.change_target, numbers):
        show_status("packing and sending the files")
        request = submission.upload()
        STATUS_LINE.clear()
    if options.cron:
        return _register(session, str(options.name), request)
    run = session.client.submit(request)
    if done is not None:
        done.note_attended(run["run"], is_detached=session.detach)
        write_record(f"done {run['run']}", str(done.path.absolute()))
    if options.outputs:
        write_record(f"run {run['run']}", session.delivery.destination)
    target = session.delivery.change_target
    if target is not None:
        target = target._replace(first_run=run["run"])
        write_record(f"changes {run['run']}", target)
    state_name = options.name if options.state else None
    secure = partial(secure_inputs, session.client, run["run"], state_name, session.detach)
    if session.detach:
        secure()
    elif request["artifacts"]:
        threading.Thread(target=secure, daemon=True).start()
    delivery = replace(session.delivery, change_target=target, first_run=run["run"])
    return wait_or_detach(replace(session, delivery=delivery), run)


def _register(session: Session, name: str, request: dict[str, Any]) -> int:
    registration = session.client.register({"name": name, "overlap": "skip", "submit": request})
    write_record(f"name {name}", session.delivery.destination)
    if session.as_json:
        print_json(registration)
    next_at = registration["schedules"][0]["next_at"]
    outlook = f"its next run is at {format_local_time(next_at)}" if next_at else "no date matches its schedule"
    print_success(f"scheduled {name} with the current files; {outlook}")
    print_message(f"to start a run now: coterie trigger -w {name}")
    print_message(f"for its latest output: coterie output {name}")
    print_message(f"for that of all runs, once each: coterie output {name} --new")
    print_message(describe_retention(session.client, has_record=session.delivery.done is not None))
    print_message(f"to stop it: coterie unregister {name}")
    return 0


def _hold_project(target: "ChangeTarget | None", numbers: Iterable[int] | None) -> AbstractContextManager[None]:
    """The submitted tree must not have a part of another run's change."""
    if target is None:
        return nullcontext()
    from coterie.features.exec.receive.changes.transaction import lock_project
    from coterie.features.exec.send.repository import require_free_prefix

    if target.prefix:
        require_free_prefix(target, numbers)
    return lock_project(Path(target.root))
