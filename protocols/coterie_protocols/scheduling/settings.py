"""Scheduler settings, and the per-member limits that prevent one member from monopolizing a machine."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final, Literal

from coterie_protocols.backoff import compute_backoff
from coterie_protocols.identity import PeerId
from coterie_protocols.policy import ALLOW_ALL, Policy
from coterie_protocols.resources import MachineStatus
from coterie_protocols.sync.messages import ANNOUNCED_CLAIMS_MAX, MemberUsage

QUEUED_MAX: Final = 2_000


@dataclass(slots=True)
class MemberLimits:
    """The limits that apply to each member except `me`.

    If `running_max` is None, only the number of slots limits the running tasks.
    """

    me: PeerId
    queued_max: int = QUEUED_MAX
    running_max: int | None = None
    over_disk_quota: Mapping[PeerId, MemberUsage] = field(default_factory=dict[PeerId, MemberUsage])
    """The members that have reached their disk quota on this machine. None of their tasks starts here."""

    def may_queue(self, member: PeerId, waiting: int) -> bool:
        """Return whether a member that has `waiting` queued tasks here may queue another."""
        return member == self.me or waiting < self.queued_max

    def may_run(self, member: PeerId, running: int) -> bool:
        """Return whether a member that has `running` running tasks here may start another."""
        if member == self.me:
            return True
        return member not in self.over_disk_quota and (self.running_max is None or running < self.running_max)

    def count_remaining(self, member: PeerId, running: int) -> int | None:
        """Return how many more slots a member that has `running` running tasks here may use, or None for any number."""
        if member == self.me or self.running_max is None:
            return None
        return max(0, self.running_max - running)


@dataclass(frozen=True, slots=True)
class SchedulerSettings:
    """The scheduling settings of one peer. Times are in seconds.

    `slots` is the number of tasks that the peer runs concurrently, and `policy` restricts which tasks it accepts.
    `member_queued` and `member_running` are the limits for each other member (see `MemberLimits`).
    """

    labels: frozenset[str]
    slots: int
    lease_s: float = 12.0
    stagger_s: float = 0.5
    settle_s: float = 0.25
    careful_stagger_s: float = 1.0
    careful_settle_s: float = 1.5
    stable_after_s: float = 2.0
    group_settle_s: float = 0.5
    kill_report_timeout_s: float = 60.0
    """The extra time for an offline holder to restart and report that it was killed.

    This applies only if another daemon was already killed while running the task.
    """
    retry_delay_max_s: float = 60.0
    when_isolated: Literal["continue", "stop"] = "continue"
    member_queued: int = QUEUED_MAX
    member_running: int | None = None
    policy: Policy = ALLOW_ALL
    machine: MachineStatus | None = None
    """The machine's capacity and condition at startup. `MachineMeasured` updates them."""

    def __post_init__(self) -> None:
        if not 0 <= self.slots <= ANNOUNCED_CLAIMS_MAX:
            raise ValueError(
                f"slots: {self.slots} is out of range; a heartbeat can list at most {ANNOUNCED_CLAIMS_MAX} claims"
            )

    def compute_retry_delay(self, attempt: int, failures: int) -> float:
        """Return the exponential backoff in seconds before an attempt may be claimed.

        There is no delay after the first time that a task is released without failing.
        """
        doublings = failures - 1 if failures else attempt - 3
        return compute_backoff(doublings, 1.0, self.retry_delay_max_s) if doublings >= 0 else 0.0
