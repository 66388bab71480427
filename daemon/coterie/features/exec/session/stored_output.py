"""`coterie output`: delivers the results of one run or of several, and never starts or cancels a job."""

from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING

from coterie.cli.render.output import print_message
from coterie.cli.runs.follow import RUN_FINISHED
from coterie.features.exec.receive.history import read_since
from coterie.features.exec.receive.outcome import conclude, format_output
from coterie.features.exec.receive.shown_output import ShownOutput
from coterie.features.exec.receive.watching import (
    RunUnfinished,
    is_stopping,
    wait_for_run,
    wait_until_stopped,
)
from coterie.features.exec.session.run_lookup import find_named, find_newest, find_target, recall_delivery
from coterie.features.exec.session.session import Session
from coterie_protocols.names import RUN_CHARS_SHOWN

if TYPE_CHECKING:
    from coterie.features.exec.documents import ExecRunDocument
    from coterie.features.exec.local.collection import Receipt
    from coterie.formats.documents import RunDocument


def read_run(session: Session, target: str | None, *, follow: bool) -> int:
    """Deliver a run. This changes nothing in the coterie, so Ctrl-C does not cancel the run either."""
    found = find_target(session.client, target)
    try:
        return _read_found(session, found, is_named=target is not None, follow=follow)
    except KeyboardInterrupt:
        if session.client.away_since is not None:
            print_message(session.describe_continuation(found["run"]))
        raise


def fetch_left(session: Session, target: str | None, directory: Path) -> int:
    """Maps keep such files too, so the target can be any run."""
    from coterie.cli.runs.targets import find_run_with, get_target_id
    from coterie.features.exec.receive.left_files import fetch_left_files

    if target is None:
        run_id = find_newest(session.client)["run"]
    elif named := find_named(session.client, target):
        run_id = named["run"]
    else:
        run_id = get_target_id(find_run_with(session.client, target)[1])
    run = wait_until_stopped(session.client, session.client.run(run_id))
    dispatchers = [job for job in run["jobs"] if job["is_dispatcher"]]
    if not dispatchers or not all(job["ended_at"] for job in dispatchers):  # a map raises before its pilots end
        _require_finished(run)
    return fetch_left_files(session.client, run, directory, session.scratch, force=session.delivery.force)


def read_recent(session: Session, name: str, since_s: float, *, follow: bool) -> int:
    return read_since(session.client, name, since_s, partial(_read_one_of_many, session, follow=follow))


def read_undelivered(session: Session, name: str, skipped: Sequence[str], *, follow: bool) -> int:
    from coterie.features.exec.receive.new_runs import read_new

    return read_new(session.client, name, skipped, partial(_read_one_of_many, session), follow=follow)


def _read_one_of_many(
    session: Session, found: "ExecRunDocument", receipt: "Receipt | None" = None, *, follow: bool = False
) -> int:
    with TemporaryDirectory(dir=session.scratch) as scratch:
        delivery = replace(session.delivery, shown=ShownOutput(), receipt=receipt)
        return _read_found(
            replace(session, delivery=delivery, scratch=Path(scratch)), found, is_named=True, follow=follow
        )


def _read_found(session: Session, found: "ExecRunDocument", *, is_named: bool, follow: bool) -> int:
    run = session.client.run(found["run"])
    session.check_list_options(run)
    if run["kind"] == "list":
        run = wait_until_stopped(session.client, run)  # a dispatcher needs only a moment for its last commit
        delivery = recall_delivery(session.delivery, found)
        return _read_list(replace(session, delivery=delivery), run, is_named=is_named, follow=follow)
    if follow:
        run = wait_for_run(session.client, run["run"], session.delivery.shown)
    elif _has_finished(run):
        run = wait_until_stopped(session.client, run)  # its result may be held back
    _require_finished(run)
    _introduce(run, is_named=is_named)
    delivery = recall_delivery(session.delivery, found)
    return conclude(session.client, run, delivery, session.scratch)


def _read_list(session: Session, run: "RunDocument", *, is_named: bool, follow: bool) -> int:
    from coterie.features.exec.receive.lists.following import ListDelivery

    with ListDelivery(session.client, run["run"], session.delivery, session.scratch) as results:
        if follow:
            run = results.follow()
        if not _has_finished(run):
            results.deliver_rest()
            results.report_files(run)
        _require_finished(run)
        _introduce(run, is_named=is_named)
        return results.conclude(run)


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
