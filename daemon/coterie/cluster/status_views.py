"""API views of a daemon and its store. Their keys are stable, as in `views.py`."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Literal

from coterie.cluster.views import PauseView


@dataclass(frozen=True, slots=True)
class ClockView:
    """This peer's Merkle clock. `digest` is the state digest, and `frontier` maps each author to [seq, cid].

    `forgotten_until` is the pruning horizon, and `held_up_by` is the reason why pruning is blocked. `is_excerpt` is
    true while this peer has only a partial snapshot of the history.
    """

    coterie: str
    heads: tuple[str, ...]
    frontier: Mapping[str, tuple[int, str]]
    digest: str
    events: int
    pending: int
    bytes: int = 0
    forgotten_until: str | None = None
    """Runs that finished before this time may have been pruned."""
    held_up_by: str | None = None
    """The reason why old runs cannot be pruned."""
    is_excerpt: bool = False
    """Whether older events are still being synchronized."""
    schema: Literal["coterie.clock/1"] = "coterie.clock/1"


@dataclass(frozen=True, slots=True)
class IsolationView:
    """The isolation level of jobs. `level` is `none` if no job may run.

    `refused` gives the reason why each stronger level is unavailable. `problem` and `remedy` are messages for the
    machine's owner; `problem` is empty if the level satisfies the settings. `loss` says what jobs lose if it does, but
    is weaker than the best sandbox.
    """

    level: Literal["bwrap", "landlock", "host", "none"]
    meaning: str
    refused: Mapping[str, str]
    problem: str
    remedy: str
    loss: str = ""


@dataclass(frozen=True, slots=True)
class KeptView:
    """The disk space that this machine uses on behalf of another member."""

    peer: str
    name: str
    size_bytes: int


@dataclass(frozen=True, slots=True)
class StatusView:
    """A summary of the daemon's state.

    - `approvals`: the runs that are waiting for this peer's approval.
    - `kept_for`: the disk usage of each member, largest first. `kept_bytes_max` is the per-member quota.
    - `found_bytes`: the size of the data left by an earlier release, retained until the owner opts in to retention.
    - `tasks`: the number of worker tasks by status. `workers` counts the idle and busy workers on this machine.
    - `duties`: the singleton tasks that this machine holds.
    - `dashboard`: the address of the dashboard, while it is being served.
    - `twin`: another machine that uses this machine's key.
    - `outdated`: a message that names the members whose release keeps all work from starting.
    - `unsafe_members`: always empty.
    - `old_runs`: the reason why history pruning is blocked.
    - `is_excerpt`: whether older runs are still being synchronized.
    """

    peer: str
    name: str
    coterie: str
    coterie_name: str
    version: str
    pid: int
    uptime_s: float
    roles: tuple[str, ...]
    labels: tuple[str, ...]
    slots: int
    free: int
    addresses: tuple[str, ...]
    members: int
    connected: int
    events: int
    digest: str
    runs: Mapping[str, int]
    running: tuple[str, ...]
    data_dir: str
    isolation: IsolationView | None = None
    approvals: tuple[str, ...] = ()
    kept_for: tuple[KeptView, ...] = ()
    kept_bytes_max: int = 0
    found_bytes: int = 0
    tasks: Mapping[str, int] = field(default_factory=dict[str, int])
    workers: int = 0
    duties: tuple[str, ...] = ()
    dashboard: str = ""
    draining: bool = False
    paused: str = ""
    """Why the `pause` setting stops this machine from taking new jobs, if it does."""
    twin: str = ""
    outdated: tuple[str, ...] = ()
    unsafe_members: str = ""
    old_runs: str = ""
    is_excerpt: bool = False
    """Whether this machine joined recently and is still synchronizing older runs."""
    voters: tuple[str, ...] = ()
    missing_voters: tuple[str, ...] = ()
    """The names of the unreachable voters, if too few are reachable for a quorum."""
    lacks_history: bool = False
    """Whether this machine has lost its database, and does not vote until a member has resent the history."""
    unverified_removal: str = ""
    """A member's report that this machine was removed, if this machine cannot verify it."""
    pauses: tuple[PauseView, ...] = ()
    """The paused jobs on all machines."""
    to_upgrade: tuple[str, ...] = ()
    """The names of the members that must be upgraded or removed before any work starts."""
    voters_warning: str = ""
    """Set if the quorum depends on machines that sleep. `voters_fix` has the remedy."""
    voters_fix: str = ""
    is_synced: bool = False
    """Whether this machine has had all events of another one at some time since the daemon started."""
    vanished: int = 0
    """How many of the `members` are temporary and offline."""
    accepts_packed_trees: bool = True
    """Always true. Clients of release 0.7.0 choose the form of a source tree by this field and the next."""
    accepts_limited_history: bool = True
    schema: Literal["coterie.status/1"] = "coterie.status/1"


@dataclass(frozen=True, slots=True)
class VerifyView:
    """The result of verifying the stored events, blobs and states. `problems` is empty if verification succeeded."""

    events: int
    live_digest: str
    rebuilt_digest: str
    problems: tuple[str, ...]
    blobs: int = 0
    damaged_blobs: int = 0
    states: int = 0
    damaged_states: int = 0
    schema: Literal["coterie.verify/1"] = "coterie.verify/1"
