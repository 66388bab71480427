"""The paused jobs on all members, as their notes report them."""

import shlex
from collections.abc import Sequence

from coterie.cluster.views import RUN_CHARS_SHOWN, PauseView
from coterie.system.wall_clock import format_rfc3339
from coterie_protocols.clock.ops import RunId
from coterie_protocols.identity import PeerId
from coterie_protocols.replica.queries.interface import ReplicaQueries
from coterie_protocols.scheduling.notes import PAUSES_TOPIC
from coterie_protocols.scheduling.pauses import PauseNote, read_pauses
from coterie_protocols.scheduling.runs.run import Run


def list_pauses(replica: ReplicaQueries) -> list[tuple[PeerId, PauseView]]:
    """Return every pause with the member that runs the job."""
    run_ids = {RunId(note.run): None for _, note in read_pauses(replica.coterie.get_notes(PAUSES_TOPIC))}
    return [
        (claim.author, view)
        for run in filter(None, map(replica.runs.get, run_ids))
        for task in run.specs
        if (claim := replica.runs.get_task_state(run, task).claim)
        for view in list_task_pauses(replica, run, task)
    ]


def list_task_pauses(replica: ReplicaQueries, run: Run, task: str) -> tuple[PauseView, ...]:
    """Return the pauses that the holder of a task's claim reports."""
    if run.submission is None or not run.submission.op.is_debug:
        return ()
    state = replica.runs.get_task_state(run, task)
    if state.phase != "claimed" or state.claim is None:
        return ()
    is_whole_run = run.submission.op.placement == "run"
    return tuple(
        _build_view(note, run, note.job if is_whole_run else task)
        for member, note in read_pauses(replica.coterie.get_notes(PAUSES_TOPIC))
        if note.is_for(state.claim.header, member)
    )


def describe_pauses(pauses: Sequence[PauseView]) -> str:
    return f"paused; to attach: {pauses[0].command}" if pauses else ""


def _build_view(note: PauseNote, run: Run, job: str) -> PauseView:
    command = shlex.join(("coterie", "shell", run.id[:RUN_CHARS_SHOWN], job))
    return PauseView(note.id, run.id, job, note.step, format_rfc3339(note.expires_ms), command)
