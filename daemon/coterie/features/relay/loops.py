"""Ends a loop in which the coterie's jobs and the forge's own Actions keep starting each other with their pushes.

The forge takes a job's push for a person's, and starts its own workflows. If one of them pushes with a personal token,
no poller can tell that from a person's push, so it gets its run. The loop is cut at the job's push instead.
"""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

import structlog

from coterie.cluster.repository_records import JOB_PUSHES, ROUND_PREFIX, update_notes
from coterie.features.relay.grant import RelayError
from coterie.forge.client.responses import ApiError
from coterie.forge.repositories.forge_actions import ForgeRun
from coterie.node.interface import Node
from coterie_protocols.clock.ops import RunId
from coterie_protocols.scheduling.repositories import build_topic
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.scheduling.triggers.workflow_starter import WORKFLOW_RUN

ROUNDS_MAX: Final = 10
"""A person can push while the forge is still running a job's push, but hardly this often in a row."""
CAUSES_MAX: Final = 3
"""How many of the job pushes before a run are considered as its cause. A round can have several."""
CLOCK_SKEW_S: Final = 5.0
DETECTION_S_MAX: Final = 60.0
"""How long a poller may take to find a push."""
_PUSH_EVENTS: Final = ("push", "create", "pull_request", "pull_request_target", WORKFLOW_RUN)
"""The events that a push causes. A schedule or dispatch also runs for a job's commit, but would have run without it."""

log = structlog.get_logger(__name__)


class _Round(NamedTuple):
    """A commit that a job pushed, and when the poller found the event that started the job. Times are Unix times."""

    pushed_s: float
    commit: str
    detected_s: float


@dataclass(frozen=True, slots=True)
class LoopGuard:
    """The guard of one run, which a push by `actor` has started. `list_runs` returns the forge's runs of a commit."""

    node: Node
    repository_id: str
    actor: str
    detected_s: float
    list_runs: Callable[[str], Awaitable[Sequence[ForgeRun] | None]]

    @property
    def _topic(self) -> str:
        return build_topic(self.repository_id, JOB_PUSHES)

    async def record(self, commit: str) -> None:
        """Record that the run pushes a commit. Raise UserError on failure."""
        await update_notes(self.node, self._topic, {f"{ROUND_PREFIX}{int(self.detected_s)}/{commit}": self.actor})

    async def require_no_loop(self) -> None:
        """Raise RelayError if a push by this run would continue a loop."""
        rounds, detected_s, files = self._list_rounds(), self.detected_s, set[str]()
        if len(rounds) < ROUNDS_MAX:
            return
        for _ in range(ROUNDS_MAX):
            for cause in [item for item in rounds if max(item.detected_s, item.pushed_s) < detected_s][:CAUSES_MAX]:
                if running := await self._list_running(cause.commit, detected_s):
                    detected_s, files = cause.detected_s, files | running
                    break
            else:
                return
        raise RelayError(
            f"stopped a loop: {ROUNDS_MAX} times in a row, a job here pushed, and {self.actor} pushed while the forge "
            f"ran {', '.join(sorted(files))} for that commit; run both workflows on one side or, if a person made "
            "those pushes, rerun this job"
        )

    def _list_rounds(self) -> list[_Round]:
        """Return the pushes of the runs that the same actor has started, newest first."""
        rounds = list[_Round]()
        for key, note in self.node.coterie.get_notes(self._topic).items():
            detected_s, _, commit = key.removeprefix(ROUND_PREFIX).partition("/")
            if key.startswith(ROUND_PREFIX) and note.text == self.actor and detected_s.isdecimal():
                rounds.append(_Round(note.time_ms / 1000, commit, float(detected_s)))
        return sorted(rounds, reverse=True)

    async def _list_running(self, commit: str, detected_s: float) -> set[str]:
        """Return the forge's workflows for a commit that can have made a push which was found at `detected_s`."""
        try:
            runs = await self.list_runs(commit) or ()
        except ApiError as error:  # a real loop is stopped in its next round
            log.warning("cannot check a job's push for a loop", reason=error.message)
            return set()
        return {
            run.file
            for run in runs
            if run.event in _PUSH_EVENTS
            and run.started_s - CLOCK_SKEW_S <= detected_s <= run.idle_since_s + DETECTION_S_MAX
        }


def find_detection_time(node: Node, run: Run | None) -> float | None:
    """Return when a poller found the push that led to a run, or None if no push did. A rerun is a person's decision."""
    while run is not None and run.submission is not None and (key := run.submission.op.trigger_key):
        op = run.submission.op
        if op.rerun is not None or op.event not in _PUSH_EVENTS:
            break
        if op.event != WORKFLOW_RUN:
            return run.submission.header.time_ms / 1000
        followed = node.runs.get(RunId(key.key.partition("/")[2].partition("/")[0]))
        header = followed.submission.header if followed and followed.submission else None
        run = followed if header and header.lamport < run.submission.header.lamport else None
    return None
