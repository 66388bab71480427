"""Durable waits for input, signals and timers. Their progress is recorded in the journal and survives restarts."""

from collections.abc import Mapping
from functools import partial

import anyio
import anyio.lowlevel

from coterie.engine.executor.clock import MS
from coterie.engine.executor.execution import LiveExecution
from coterie.engine.journal.port import JournalNote
from coterie.engine.model import Json


async def wait_for_answer(live: LiveExecution, step: str, form: Mapping[str, Json], deadline_s: float | None) -> Json:
    """Record the input request once and return its answer. Raise TimeoutError at the deadline."""
    position = live.steps.position(step)
    request = _find_latest_note(live, position, "asked")
    if request is None:
        now_ms = live.clock.now_ms()
        deadline_ms = None if deadline_s is None else now_ms + int(deadline_s * MS)
        body: dict[str, Json] = {"form": dict(form), "deadline_ms": deadline_ms}
        await live.apply_command(partial(live.add_note, "asked", position, body))
        request = (0, JournalNote(now_ms, "asked", position, body))
    with anyio.CancelScope(deadline=_to_loop_deadline(live, request[1].body["deadline_ms"])):
        while True:
            answer = _find_latest_note(live, position, "answered")
            if answer is not None and answer[0] > request[0]:
                return answer[1].body["value"]
            await live.wait_for_message()
    raise TimeoutError("timed out waiting for input")


async def wait_for_signal(live: LiveExecution, step: str, name: str) -> Json:
    """Return the data of the first signal named `name` that no other step has received."""
    position = live.steps.position(step)
    while True:
        notes = live.core.journal.notes(live.record.id)
        receivers = {note.body["seq"]: note.position for _, note in notes if note.kind == "received"}
        for seq, note in notes:
            if note.kind != "signalled" or note.body["name"] != name or receivers.get(seq, position) != position:
                continue
            if seq not in receivers and seq not in live.claimed_signals:
                live.claimed_signals.add(seq)
                await live.apply_command(partial(live.add_note, "received", position, {"seq": seq}))
            elif seq not in receivers:
                continue
            return note.body["data"]
        await live.wait_for_message()


async def sleep_durably(live: LiveExecution, step: str, seconds: float) -> None:
    """Sleep until `seconds` after the first call for this step, even across restarts."""
    position = live.steps.position(step)
    recorded = _find_latest_note(live, position, "waiting")
    until_ms = live.clock.now_ms() + int(seconds * MS) if recorded is None else int(recorded[1].body["until_ms"])
    if recorded is None:
        await live.apply_command(partial(live.add_note, "waiting", position, {"until_ms": until_ms}))
    await anyio.sleep(max(0.0, (until_ms - live.clock.now_ms()) / MS))


def _find_latest_note(live: LiveExecution, position: int, kind: str) -> tuple[int, JournalNote] | None:
    """Return the newest note of this kind since the step was last reset, with its sequence number."""
    latest: tuple[int, JournalNote] | None = None
    for seq, note in live.core.journal.notes(live.record.id, position):
        if note.kind == "reset":
            latest = None
        elif note.kind == kind:
            latest = (seq, note)
    return latest


def _to_loop_deadline(live: LiveExecution, deadline_ms: int | None) -> float:
    if deadline_ms is None:
        return float("inf")
    return anyio.current_time() + (deadline_ms - live.clock.now_ms()) / MS
