"""`coterie exec --resume`: waits for a run again, or retries its failures."""

import shlex
from dataclasses import replace
from typing import TYPE_CHECKING

from coterie.features.exec.invocation import STEP
from coterie.features.exec.local.records import read_record
from coterie.features.exec.receive.watching import (
    wait_until_stopped,
)
from coterie.features.exec.session.attended_run import wait_or_detach
from coterie.features.exec.session.run_lookup import find_named, find_run, recall_delivery
from coterie.features.exec.session.session import Session
from coterie_protocols.errors import UserError

if TYPE_CHECKING:
    from coterie.features.exec.documents import ExecRunDocument


def resume_run(session: Session, target: str) -> int:
    named = find_named(session.client, target)
    found = named or find_run(session.client, target)
    run = session.client.run(found["run"])
    session.check_list_options(run)
    _require_same_record(session, found)
    has_tolerated = run["status"] == "success" and run["kind"] == "list" and run["maps"][0]["failed"]
    if named is None and (has_tolerated or run["status"] in ("failure", "cancelled")):
        wait_until_stopped(session.client, run)
        run = session.client.rerun(run["run"], {"failed": True, "job": STEP if run["kind"] == "list" else None})
    if session.delivery.done is not None:
        session.delivery.done.note_attended(found["first_run"], is_detached=session.detach)
    return wait_or_detach(replace(session, delivery=recall_delivery(session.delivery, found)), run)


def _require_same_record(session: Session, found: "ExecRunDocument") -> None:
    """A retry without it would print the finished items again, and the next command would repeat the others."""
    path = read_record(f"done {found['first_run']}")
    if path is not None and session.delivery.done is None:
        raise UserError(
            "the run was started with --done", f"repeat its command, or add --done {shlex.quote(str(path))}"
        )
