"""Derives from the clock which state a name means in a run, and what its jobs may do with it."""

from dataclasses import dataclass

from coterie_protocols.names import PeerId
from coterie_protocols.scheduling.authority.ref_scopes import scope_ref
from coterie_protocols.scheduling.authority.trust import get_declared_origin
from coterie_protocols.scheduling.named_state.addresses import (
    PRIVATE_PREFIX,
    REPOSITORY_PREFIX,
    SUBMITTED_TOPIC,
    Address,
)
from coterie_protocols.scheduling.notes import is_authorized_poller
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.scheduling.runs.run_records import SubmitRecord
from coterie_protocols.scheduling.state import State


@dataclass(frozen=True, slots=True)
class Access:
    """`restriction` says why the run's jobs may not write, and is empty if they may."""

    address: Address
    owner: PeerId
    restriction: str


def derive_access(state: State, run: Run, name: str) -> Access:
    submissions: list[SubmitRecord] = []
    while True:  # back to the first attempt, or to the last fetched one
        assert run.submission is not None, "a known run has a submission"
        submissions.append(run.submission)
        address = _locate_fetched(state, run.submission, name)
        rerun = run.submission.op.rerun
        previous = None if rerun is None else state.run(rerun.run)
        if address is not None or previous is None:
            break
        run = previous
    owners_event = state.get_owners_event(run)
    owner = owners_event.author
    if address is None:
        is_shared = is_authorized_poller(owners_event, state.authority)
        address = Address(SUBMITTED_TOPIC if is_shared else PRIVATE_PREFIX + owner, name)
    return Access(address, owner, _find_restriction(state, submissions, address))


def _locate_fetched(state: State, submission: SubmitRecord, name: str) -> Address | None:
    facts = submission.op.facts
    if facts is None or facts.provenance is None or not facts.provenance.is_fetched:
        return None
    if not is_authorized_poller(submission.header, state.authority):
        return None
    ref = scope_ref(facts.ref, facts.provenance) if facts.ref else ""  # the facts omit a ref that is too long
    return Address(REPOSITORY_PREFIX + facts.provenance.repository_id, name, ref)


def _find_restriction(state: State, submissions: list[SubmitRecord], address: Address) -> str:
    op = submissions[0].op
    if get_declared_origin(op.facts):
        return "it runs untrusted code"
    if op.is_debug:
        return "it is part of a debug run"
    if op.facts and op.facts.provenance and op.facts.provenance.is_shadow:
        return "it is part of a shadow run"
    if address.repository_id:
        return "no poller vouches for this rerun" if len(submissions) > 1 else ""
    if submissions[-1].op.rerun is not None:
        return "the run that it repeats has been pruned"
    for submission in submissions:
        author = submission.header.author
        if author != address.private_owner and not is_authorized_poller(submission.header, state.authority):
            return f"{state.get_name(author)} has started the run, and may only submit"
    return ""
