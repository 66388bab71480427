"""Waits for a run that `coterie exec` has started or resumed, and cancels it at Ctrl-C."""

import sys
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Final

from coterie.cli.render.formatting import format_duration, seconds_between
from coterie.cli.render.output import print_for_scripts, print_json, print_message, print_success, show_status
from coterie.client.calls.client import Client
from coterie.features.exec.receive.outcome import conclude, format_output
from coterie.features.exec.receive.watching import (
    STARTING,
    name_machine,
    wait_for_run,
    wait_until_stopped,
)
from coterie.features.exec.session.session import Session
from coterie_protocols.errors import UserError
from coterie_protocols.names import RUN_CHARS_SHOWN

if TYPE_CHECKING:
    from coterie.formats.documents import RunDocument

INTERRUPTED: Final = 130


def wait_or_detach(session: Session, run: "RunDocument") -> int:
    run_id = run["run"]
    if session.detach:
        if session.as_json:
            print_json(run)
        else:
            print_for_scripts(run_id)
        print_success(f"submitted the command; for its output: {session.delivery.format_delivery(run_id)} --follow")
        return 0
    if run["kind"] != "list":
        wait = partial(wait_for_run, session.client, run_id, session.delivery.shown)
        return _attend(
            session, run_id, wait, lambda run: conclude(session.client, run, session.delivery, session.scratch)
        )
    from coterie.features.exec.receive.lists.following import ListDelivery

    with ListDelivery(session.client, run_id, session.delivery, session.scratch) as results:
        return _attend(session, run_id, results.follow, results.conclude)


def _attend(
    session: Session, run_id: str, wait: "Callable[[], RunDocument]", deliver: "Callable[[RunDocument], int]"
) -> int:
    """Wait for a run, which Ctrl-C cancels, and deliver it."""
    try:
        print_message(f"waiting for run {run_id[:RUN_CHARS_SHOWN]}")
        show_status(STARTING)
        run = wait()
    except KeyboardInterrupt:
        if session.client.away_since is not None:
            print_message(f"cannot cancel without the daemon, so {session.describe_continuation(run_id)}")
            return INTERRUPTED
        session.client.cancel(run_id, "it was interrupted")
        print_message(f"cancelled; to continue: {session.delivery.format_retry(run_id)}")
        if session.delivery.failed_file is not None:  # its list is of use only with the other items' output
            deliver(wait_until_stopped(session.client, session.client.run(run_id)))
        elif session.delivery.done is None:  # otherwise, items would count as done once a terminal has shown them
            print_message(f"for what has finished: {format_output(run_id)}")
        return INTERRUPTED
    except UserError as error:
        error.hint = session.describe_continuation(run_id)
        raise
    code = deliver(run)
    if not code and run["kind"] == "command" and sys.stderr.isatty():
        _print_place(session.client, run)
    return code


def _print_place(client: Client, run: "RunDocument") -> None:
    """This is only for a terminal, because a program expects the standard error of one command to be its own."""
    duration = format_duration(seconds_between(run["submitted_at"], run["ended_at"]))
    print_success(f"done on {name_machine(client, run['jobs'][0]['peer'] or '')} in {duration}")
