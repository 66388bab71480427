"""The effects that a replica asks for. The shell saves events first, and then performs all others."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Literal, NamedTuple

from coterie_protocols.clock.event import Event, ShortFrontier
from coterie_protocols.clock.excerpt import Excerpt
from coterie_protocols.clock.ops import Occasion, Placement, Register, RunId, Status
from coterie_protocols.names import Cid, PeerId
from coterie_protocols.results import KeptOutput as KeptOutput
from coterie_protocols.results import NeedResult as NeedResult


@dataclass(frozen=True, slots=True)
class Save:
    """Make `event` durable before performing any other effect of the same batch."""

    event: Event


@dataclass(frozen=True, slots=True)
class Send:
    """Send one frame to a connected peer; if it can't be delivered, forget it."""

    peer: PeerId
    data: bytes


@dataclass(frozen=True, slots=True)
class SendOnEach:
    """Send a frame on each connection to `peer` where there are several: two daemons may have its key."""

    peer: PeerId
    data: bytes


@dataclass(frozen=True, slots=True)
class TellTwin:
    """Tell the user that another `machine` has this one's key; with "" that it is gone."""

    machine: str


@dataclass(frozen=True, slots=True)
class SendEvents:
    """Stream to `peer` all stored events that are not covered by `have`, then a `SyncDone`.

    `but_old`: without those that others may forget (`Persistence.stays`).
    """

    peer: PeerId
    have: ShortFrontier
    reply_wanted: bool
    but_old: bool = False


@dataclass(frozen=True, slots=True)
class SendExcerpt:
    """Stream an excerpt to `peer`, in the order in which its events are stored, then a `SyncDone`."""

    peer: PeerId
    excerpt: Excerpt
    events: tuple[Cid, ...]
    reply_wanted: bool


@dataclass(frozen=True, slots=True)
class SendPart:
    """Stream the next part of all events to `peer`, as `ClockPart`; `after` is where the last part ended.

    `but_old`: without those that others forgot.
    """

    peer: PeerId
    after: int
    but_old: bool


@dataclass(frozen=True, slots=True)
class Broadcast:
    """Publish an announcement by gossip."""

    data: bytes


@dataclass(frozen=True, slots=True)
class KeepGroupKey:
    """Keep these bytes over restarts, and no others: `GroupKeys.restore` reads them."""

    data: bytes


class Aliases(NamedTuple):
    """The names of the coterie (`membership/group_key.py`) under which a peer speaks and shows itself, and those under
    which it listens."""

    spoken: tuple[str, ...]
    heard: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class UseAliases:
    """Speak, listen and show this peer under these names from now on."""

    aliases: Aliases


@dataclass(frozen=True, slots=True)
class StartTask:
    """Run an attempt. `(attempt, claim)` is the fencing token; `needs` maps job keys to results. `job` is the key of
    the task's job in the file: the task may be a cell that no plan has, since the run made it (`TaskResult.cells`).

    `ancestors` has the result of every job that this one depends on, directly or not: what `failure()` looks at.
    `run_attempt` is 1, or which rerun of a run this is. `approved` are the environments that it was let use.
    A `gate` runs no steps, whatever this peer's user decides: it stands for a job that waits for an approval.
    What the task stores takes up room of the member `account`; None is this machine's own user.
    Its `owners` are the submitter, and who registered the workflow, if that is another.
    `worker` is who takes a task for workers (`WorkerWaits`); None for jobs, which the runner runs.
    """

    run: RunId
    task: str
    job: str
    attempt: int
    claim: Cid
    placement: Placement
    workflow: str
    event: str
    submitter: PeerId
    plan: Cid
    source: Cid | None
    inputs: Mapping[str, str]
    needs: Mapping[str, NeedResult]
    ancestors: Mapping[str, Status] = field(default_factory=dict[str, Status])
    run_attempt: int = 1
    approved: tuple[str, ...] = ()
    gate: bool = False
    account: PeerId | None = None
    owners: tuple[PeerId, ...] = ()
    worker: int | None = None


@dataclass(frozen=True, slots=True)
class StartWorkflow:
    """Submit a run of a registered workflow for `occasion`, or answer by `OccasionPassed` that its filters want none.

    `author` registered it. `subject` is the cron text of a `schedule`; of `workflow_run` it is the run that `action`
    happened to, whose plan is the blob `plan`.
    """

    register: Register
    author: PeerId
    occasion: Occasion
    event: Literal["schedule", "workflow_run"]
    subject: str
    action: str = ""
    plan: Cid | None = None


Stop = Literal["lost", "cancelled", "released"]
"""The reason why a task ends early: its claim no longer counts, its run was cancelled, or it is left to others."""


@dataclass(frozen=True, slots=True)
class StopTask:
    """End the attempt that `claim` stands for; its `TaskEnded` follows."""

    run: RunId
    task: str
    claim: Cid
    reason: str
    why: Stop = "released"

    @property
    def gently(self) -> bool:
        """Tells whether its steps may still clean up; else it is killed."""
        return self.why == "cancelled"


@dataclass(frozen=True, slots=True)
class FetchBlobs:
    """Keep a copy of these blobs; `sources` are the peers to ask first. They take up room of `member`."""

    blobs: tuple[Cid, ...]
    sources: tuple[PeerId, ...]
    member: PeerId


@dataclass(frozen=True, slots=True)
class Remember:
    """A member says that it can be reached there: keep connected to it. Addresses are multiaddr texts.

    `record` is the signed peer record that says so, if one does; it is asked for again at the next start.
    """

    peer: PeerId
    addresses: tuple[str, ...]
    record: bytes = b""


@dataclass(frozen=True, slots=True)
class Disconnect:
    """Close the connection to a peer that misbehaves or does not belong, and refuse it for a while."""

    peer: PeerId
    reason: str


@dataclass(frozen=True, slots=True)
class Dismiss:
    """Say these last frames to a peer that is no member any more, and end the connection."""

    peer: PeerId
    farewell: tuple[bytes, ...]


@dataclass(frozen=True, slots=True)
class TellRemoval:
    """Tell the user that this machine is no member any more: `said` has by whom, when and why."""

    said: str
    by_itself: bool = False


@dataclass(frozen=True, slots=True)
class TellRefusal:
    """Tell the user that `peer` refuses us as a member, and its `reason`."""

    peer: PeerId
    reason: str


@dataclass(frozen=True, slots=True)
class Drain:
    """Take nothing new for this machine from now on (`on`), or work again, as the member `by` wants it.

    With `keep` remember that for the next start.
    """

    on: bool
    keep: bool
    by: PeerId


@dataclass(frozen=True, slots=True)
class Answer:
    """Answer a request: with the run that it submitted or changed, if any, or with an error for the user."""

    request: int
    run: RunId | None
    error: Exception | None = None


@dataclass(frozen=True, slots=True)
class SetAside:
    """Store an event aside, as a part of a clock that may take the place of the present one."""

    event: Event


@dataclass(frozen=True, slots=True)
class DropAside:
    """Drop all that is stored aside."""


@dataclass(frozen=True, slots=True)
class TakeOver:
    """Put what is stored aside in the place of all stored events, wholly or not at all, before the next stimulus.

    `checkpoints` say what was forgotten there. `moved` has the new ids of runs that had to be written again. `excerpt`
    is its place if it is only an excerpt.
    """

    checkpoints: tuple[Cid, ...]
    moved: Mapping[RunId, RunId] = field(default_factory=dict[RunId, RunId])
    excerpt: Excerpt | None = None


@dataclass(frozen=True, slots=True)
class Forget:
    """Remember by which checkpoints this peer forgets, and remove stored events below the cut that do not last."""


@dataclass(frozen=True, slots=True)
class Changed:
    """The view of `run` changed; None means members, liveness or the clock did."""

    run: RunId | None


Effect = (
    Save
    | Send
    | SendOnEach
    | TellTwin
    | SendEvents
    | SendExcerpt
    | SendPart
    | Broadcast
    | KeepGroupKey
    | UseAliases
    | StartTask
    | StartWorkflow
    | StopTask
    | FetchBlobs
    | Remember
    | Disconnect
    | Dismiss
    | TellRemoval
    | TellRefusal
    | Drain
    | Answer
    | SetAside
    | DropAside
    | TakeOver
    | Forget
    | Changed
)
