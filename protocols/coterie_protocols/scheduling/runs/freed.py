"""Decides whose files the members delete after `coterie disk free --run`. See SPEC.md section 7.7."""

from collections.abc import Callable

from coterie_protocols.names import PeerId, RunId
from coterie_protocols.scheduling.notes import FREED_TOPIC
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.scheduling.runs.run_numbers import get_first_run
from coterie_protocols.scheduling.state import State


def may_free(member: PeerId, run: Run, state: State) -> bool:
    """The attempts of a series share their files, so those belong to the owners of the first."""
    first = state.run(get_first_run(run)) or run
    return member in state.get_owners(first) or state.authority.has_role(member, "admin")


def find_freed(state: State, find_kept: Callable[[], set[RunId]]) -> set[RunId]:
    """A series is freed only as a whole, so a later rerun or a pin keeps whatever files a member still has."""
    notes = state.get_notes(FREED_TOPIC)
    if not notes:
        return set()
    kept = find_kept()

    def is_released(run: Run) -> bool:
        if run.id not in notes or run.id in kept or not run.has_ended(state.authority):
            return False
        return any(may_free(author, run, state) for author in state.list_note_authors(FREED_TOPIC, run.id))

    retained = {get_first_run(run) for run in state.runs if not is_released(run)}
    return {run.id for run in state.runs if get_first_run(run) not in retained}
