"""Decides which runs are kept because nobody has their results yet. See SPEC.md section 7.16.

A schedule with a record never repeats a finished item, so an expired result would be lost for good. Its runs are kept
from their submission on, until a note releases them. A member that lacks that note merely keeps them for longer.
"""

from coterie_protocols.names import RunId
from coterie_protocols.scheduling.notes import DELIVERED_TOPIC
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.scheduling.state import State


def awaits_delivery(run: Run, state: State) -> bool:
    """A note names the time at which the run ended, so it does not release a result that replaces the delivered one."""
    if run.origin is None or not run.origin.keeps_results:
        return False
    note = state.get_notes(DELIVERED_TOPIC).get(run.id)
    ended_ms = run.get_ended_ms(state.authority)
    return note is None or ended_ms is None or note.text != str(ended_ms)


def find_undelivered(state: State) -> set[RunId]:
    """Return the runs that await delivery, and their earlier attempts, without which a rerun cannot be read."""
    found: set[RunId] = set()
    for run in state.runs:
        attempt = run if awaits_delivery(run, state) else None
        while attempt is not None and attempt.id not in found:
            found.add(attempt.id)
            rerun = attempt.origin.rerun if attempt.origin else None
            attempt = state.run(rerun.run) if rerun else None
    return found
