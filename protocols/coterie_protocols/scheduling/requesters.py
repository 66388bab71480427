"""Determines who asked for a run. They cannot approve it if its environment prevents self-review."""

from coterie_protocols.clock.people import Person
from coterie_protocols.names import PeerId
from coterie_protocols.scheduling.notes import is_authorized_poller
from coterie_protocols.scheduling.reruns import get_original_run
from coterie_protocols.scheduling.run import Run
from coterie_protocols.scheduling.state import State
from coterie_protocols.scheduling.task_facts import list_requesters
from coterie_protocols.scheduling.vouching import get_vouched_person

_AUTOMATIC_EVENTS = ("schedule", "workflow_run")


def get_person(run: Run, state: State) -> Person | None:
    """Return the person on whose behalf a run was dispatched or rerun."""
    return get_vouched_person(run.submission.header, run.submission.op, state.authority) if run.submission else None


def list_initiators(run: Run, state: State) -> tuple[PeerId | Person, ...]:
    """Return the people or members that asked for this attempt. A poller only relays events, and is not among them."""
    if run.submission is None:
        return ()
    op = run.submission.op
    if person := get_person(run, state):
        return (person,)
    is_poller = is_authorized_poller(run.submission.header, state.authority)
    if op.rerun is None and (requesters := list_requesters(op)):
        is_relayed = is_poller and op.trigger_key is not None  # any submitter can name others
        return requesters if is_relayed else tuple(dict.fromkeys((*requesters, run.submission.header.author)))
    provenance = op.facts.provenance if op.facts else None
    is_fetched = provenance and provenance.is_fetched and is_poller
    is_relayed = op.rerun is None and op.trigger_key is not None and (is_fetched or op.event in _AUTOMATIC_EVENTS)
    return () if is_relayed else (run.submission.header.author,)


def list_all_initiators(run: Run, state: State) -> tuple[PeerId | Person, ...]:
    """Return those that asked for this attempt or for the first one. Only the plan names who pushed."""
    original = get_original_run(run, state)
    return (*list_initiators(run, state), *(() if original is run else list_initiators(original, state)))
