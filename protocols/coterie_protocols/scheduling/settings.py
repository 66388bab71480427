"""The settings by which one peer claims tasks, waits and gives up, and its limits for each other member.

No member's tasks take up a whole machine that others need, too.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final, Literal

from coterie_protocols.backoff import compute_backoff
from coterie_protocols.identity import PeerId
from coterie_protocols.policy import EVERYTHING, Policy
from coterie_protocols.sync.messages import CLAIMS_SHOWN_MAX, MemberUsage

QUEUED_MAX: Final = 2_000


@dataclass(slots=True)
class MemberLimits:
    """The limits of each member but `me`, whose own tasks have none. `running_max` None: as many as there are slots."""

    me: PeerId
    queued_max: int = QUEUED_MAX
    running_max: int | None = None
    full: Mapping[PeerId, MemberUsage] = field(default_factory=dict[PeerId, MemberUsage])
    """Members that have used up their room on this disk: none of their tasks starts here."""

    def may_wait(self, member: PeerId, waiting: int) -> bool:
        """May one more task of a member wait here, beside `waiting` others?"""
        return member == self.me or waiting < self.queued_max

    def may_run(self, member: PeerId, running: int) -> bool:
        """May one more task of a member run here, beside `running` others?"""
        if member == self.me:
            return True
        return member not in self.full and (self.running_max is None or running < self.running_max)


@dataclass(frozen=True, slots=True)
class SchedulerSettings:
    """Times in seconds. `slots` is how many tasks this peer runs at once; it offers `labels`, and serves by `policy`.

    `member_queued` and `member_running` are the limits of each other member (`MemberLimits`).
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
    killed_return_s: float = 60.0
    """The time for a lost holder to come back and say that it was killed, where another one said so of the task."""
    retry_delay_max_s: float = 60.0
    when_isolated: Literal["continue", "stop"] = "continue"
    member_queued: int = QUEUED_MAX
    member_running: int | None = None
    policy: Policy = EVERYTHING

    def __post_init__(self) -> None:
        if not 0 <= self.slots <= CLAIMS_SHOWN_MAX:
            raise ValueError(f"slots: {self.slots}; a sign of life names {CLAIMS_SHOWN_MAX} claims at most")

    def retry_delay(self, attempt: int, failures: int) -> float:
        """Seconds before an attempt may be claimed: doubling after failures; a first release costs nothing."""
        doublings = failures - 1 if failures else attempt - 3
        return compute_backoff(doublings, 1.0, self.retry_delay_max_s) if doublings >= 0 else 0.0
