"""`coterie up`, with a note of when what happened: events durable, tasks begun, peers connected, frames received.

The whole daemon runs as always; three of its parts look at the clock once per call. What was noted is written to the
file `stamps` of the data directory at a clean exit: one JSON list a line, [ns, what, whose, facts], where ns are Unix
nanoseconds of this machine, so that the stamps of its daemons can be compared.

what       whose    facts
submit     event    the runs that it submits        claim   event  the run that it claims a task of
event      event    none: any other event
run        claim    the run                         the task was handed to the runner
connected  peer     none
frame      peer     its kind, its bytes beside those of the events in it
question   peer     none: we asked for what we lack
sign       this     none: a sign of life went out to everybody
cpu        none     the nanoseconds of CPU time that the daemon had taken by then: at each stimulus and commit
"""

import json
import sys
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from unittest.mock import patch

from coterie.app import app, components
from coterie.cli.main import main
from coterie.ports.tasks import ArtifactStore, LogWriter
from coterie.runner.runner import LocalRunner
from coterie.store.sqlite import SqliteStore
from coterie_protocols.clock.event import Event
from coterie_protocols.clock.ops import Claim, Submit
from coterie_protocols.effects import Broadcast, Effect, Send, StartTask
from coterie_protocols.replica.replica import Replica
from coterie_protocols.scheduling.run_records import compute_run_id
from coterie_protocols.stimuli import FrameReceived, Instant, PeerConnected, Stimulus, TaskResult
from coterie_protocols.sync.message_encoding import decode_frame_untrusted
from coterie_protocols.sync.messages import Events, SyncRequest

STAMPS_FILE = "stamps"

Stamp = tuple[int, str, str, list[str]]
stamps: list[Stamp] = []


class TimedStore(SqliteStore):
    """A store that notes when an event was durable."""

    def __init__(self, path: Path) -> None:
        super().__init__(path)
        self._stamps_file = path.with_name(STAMPS_FILE)

    def append(self, events: Sequence[Event]) -> None:
        """Appends, then looks at the clock."""
        super().append(events)
        stamps.append(_cpu())
        now = time.time_ns()
        stamps.extend((now, *_gist(event)) for event in events)

    def close(self) -> None:
        """Closes, and writes what was noted."""
        super().close()
        self._stamps_file.write_text("".join(json.dumps(stamp) + "\n" for stamp in stamps))


class TimedRunner(LocalRunner):
    """A runner that notes when it was called: all blobs are here by then."""

    async def run(
        self, task: StartTask, log: LogWriter, report: Callable[[str], None], store: ArtifactStore
    ) -> TaskResult:
        """Looks at the clock, then runs."""
        stamps.append((time.time_ns(), "run", task.claim, [task.run]))
        return await super().run(task, log, report, store)


class TimedReplica(Replica):
    """A replica that notes connections, frames, and its own questions."""

    def handle(self, stimulus: Stimulus, now: Instant) -> list[Effect]:
        """Looks at the clock, then handles the stimulus."""
        if isinstance(stimulus, FrameReceived):
            stamps.append((time.time_ns(), "frame", stimulus.peer, _size(stimulus.data)))
        elif isinstance(stimulus, PeerConnected):
            stamps.append((time.time_ns(), "connected", stimulus.peer, []))
        stamps.append(_cpu())
        effects = super().handle(stimulus, now)
        for effect in effects:
            if isinstance(effect, Broadcast):
                stamps.append((time.time_ns(), "sign", self.me, []))
            elif isinstance(effect, Send) and isinstance(decode_frame_untrusted(effect.data), SyncRequest):
                stamps.append((time.time_ns(), "question", effect.peer, []))
        return effects


def _cpu() -> Stamp:
    return time.time_ns(), "cpu", "", [str(time.process_time_ns())]


def _size(frame: bytes) -> list[str]:
    message = decode_frame_untrusted(frame)
    events = message.events if isinstance(message, Events) else ()
    return [type(message).__name__, str(len(frame) - sum(map(len, events)))]


def _gist(event: Event) -> tuple[str, str, list[str]]:
    submitted = [compute_run_id(event.cid, index) for index, op in enumerate(event.ops) if isinstance(op, Submit)]
    claimed = [op.run for op in event.ops if isinstance(op, Claim)]
    return ("submit" if submitted else "claim" if claimed else "event"), event.cid, [*submitted, *claimed]


if __name__ == "__main__":
    timed = patch.multiple(app, SqliteStore=TimedStore, LocalRunner=TimedRunner)
    with timed, patch.object(components, "Replica", TimedReplica):
        sys.exit(main())
