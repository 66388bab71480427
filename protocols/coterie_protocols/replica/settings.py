"""The settings of a replica."""

from dataclasses import dataclass

from coterie_protocols.scheduling.settings import SchedulerSettings
from coterie_protocols.sync.messages import VERSION


@dataclass(frozen=True, slots=True)
class ReplicaSettings:
    """The settings of one peer. Times are in seconds."""

    name: str
    scheduler: SchedulerSettings
    announce_interval_s: float = 0.1
    presence_interval_s: float = 10.0
    anti_entropy_interval_s: float = 30.0
    sync_timeout_s: float = 10.0
    recover_timeout_s: float = 3.0
    keeps_pruned_runs: bool = False
    """Whether this peer still shows runs that other members have pruned."""
    version: int = VERSION
    """The protocol version that this peer announces. Simulations lower it to stand in for an earlier release."""
