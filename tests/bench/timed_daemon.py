"""`coterie up`, instrumented to record timestamps.

On a clean exit the records are written to `stamps` in the data directory, one JSON list per line: [ns, kind, subject,
details]. Times are Unix nanoseconds, so they are comparable between daemons on one machine. The kinds:

- submit, claim, event: an event became durable. Details: the runs that it submits or claims, if any.
- run: a claimed task was passed to the runner. Details: the run.
- connected: a peer connected.
- frame: a frame arrived from a peer. Details: its type, and its size excluding events.
- question: a sync request was sent to a peer.
- sign: a heartbeat was broadcast.
- cpu: recorded at each stimulus and commit. Details: the CPU time so far, in nanoseconds.
"""

import json
import sys
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from unittest.mock import patch

from coterie.actions.runner.runner import LocalRunner
from coterie.app import app, components
from coterie.cli.main import main
from coterie.node.ports.tasks import ArtifactStore, LogWriter
from coterie.node.store.sqlite import SqliteStore
from coterie_protocols.clock.event import Event
from coterie_protocols.clock.ops import Claim, Submit
from coterie_protocols.effects import Broadcast, Effect, Send, StartTask
from coterie_protocols.replica.replica import Replica
from coterie_protocols.scheduling.runs.run_records import compute_run_id
from coterie_protocols.stimuli import FrameReceived, Instant, PeerConnected, Stimulus, TaskResult
from coterie_protocols.sync.message_encoding import decode_frame_untrusted
from coterie_protocols.sync.messages import Events, SyncRequest

STAMPS_FILE = "stamps"

Stamp = tuple[int, str, str, list[str]]
stamps: list[Stamp] = []


class TimedStore(SqliteStore):
    """A store that records when each event becomes durable."""

    def __init__(self, path: Path) -> None:
        super().__init__(path)
        self._stamps_file = path.with_name(STAMPS_FILE)

    def append(self, events: Sequence[Event]) -> None:
        """Append the events, then record the time."""
        super().append(events)
        stamps.append(_cpu())
        now = time.time_ns()
        stamps.extend((now, *_summarize_event(event)) for event in events)

    def close(self) -> None:
        """Close the store and write the stamps."""
        super().close()
        self._stamps_file.write_text("".join(json.dumps(stamp) + "\n" for stamp in stamps))


class TimedRunner(LocalRunner):
    """A runner that records when it is called. All blobs have been fetched by then."""

    async def run(
        self, task: StartTask, log: LogWriter, report: Callable[[str], None], store: ArtifactStore
    ) -> TaskResult:
        """Record the time, then run the task."""
        stamps.append((time.time_ns(), "run", task.claim, [task.run]))
        return await super().run(task, log, report, store)


class TimedReplica(Replica):
    """A replica that records connections, frames, heartbeats and outgoing sync requests."""

    def handle(self, stimulus: Stimulus, now: Instant) -> list[Effect]:
        """Record the time, then handle the stimulus."""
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


def _summarize_event(event: Event) -> tuple[str, str, list[str]]:
    submitted = [compute_run_id(event.cid, index) for index, op in enumerate(event.ops) if isinstance(op, Submit)]
    claimed = [op.run for op in event.ops if isinstance(op, Claim)]
    return ("submit" if submitted else "claim" if claimed else "event"), event.cid, [*submitted, *claimed]


if __name__ == "__main__":
    timed = patch.multiple(app, SqliteStore=TimedStore, LocalRunner=TimedRunner)
    with timed, patch.object(components, "Replica", TimedReplica):
        sys.exit(main())
