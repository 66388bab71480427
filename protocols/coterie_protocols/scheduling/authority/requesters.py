"""Determines who asked for a run. They cannot approve it if its environment prevents self-review."""

from coterie_protocols.clock.people import Person
from coterie_protocols.names import PeerId
from coterie_protocols.scheduling.authority.vouching import get_vouched_person
from coterie_protocols.scheduling.claims.task_facts import list_requesters
from coterie_protocols.scheduling.notes import is_authorized_poller
from coterie_protocols.scheduling.runs.reruns import get_original_run
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.scheduling.state import State
from coterie_protocols.scheduling.triggers.workflow_starter import is_automatic_key


def get_person(run: Run, state: State) -> Person | None:
    """Return the person on whose behalf a run was dispatched or rerun."""
    return get_vouched_person(run.submission.header, run.submission.op, state.authority) if run.submission else None


def list_initiators(run: Run, state: State) -> tuple[PeerId | Person, ...]:
    """Return the people or members that asked for this attempt.

    A poller that only relays an event is not among them. If nobody asked for the automatic run of files that were not
    fetched, it counts as started by the member that registered them.
    """
    if run.submission is None:
        return ()
    if person := get_person(run, state):
        return (person,)
    header, op = run.submission.header, run.submission.op
    if op.rerun is not None:
        return (header.author,)
    requesters, is_poller = list_requesters(op), is_authorized_poller(header, state.authority)
    provenance = op.facts.provenance if op.facts else None
    is_fetched = is_poller and provenance is not None and provenance.is_fetched
    is_automatic = op.trigger_key is not None and is_automatic_key(op.trigger_key)  # a user can send any event
    if is_automatic and not (requesters or is_fetched) and (registrar := state.get_registrar(run)):
        requesters = (registrar,)
    # Any submitter can name others, or a trigger.
    is_relayed = is_poller and op.trigger_key is not None and (is_fetched or is_automatic or bool(requesters))
    return requesters if is_relayed else tuple(dict.fromkeys((*requesters, header.author)))


def list_all_initiators(run: Run, state: State) -> tuple[PeerId | Person, ...]:
    """Return those that asked for this attempt or for the first one. Only the plan names who pushed."""
    original = get_original_run(run, state)
    return (*list_initiators(run, state), *(() if original is run else list_initiators(original, state)))
