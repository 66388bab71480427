"""The outcome of a job, whether it has run or not."""

from dataclasses import dataclass, field

from coterie_protocols.names import Status
from coterie_protocols.scheduling.tasks.step_records import JobTests


@dataclass(slots=True)
class JobOutcome:
    """The outcome of a job. A failure is `tolerated` if the job's `continue-on-error` is true."""

    status: Status
    reason: str = ""
    outputs: dict[str, str] = field(default_factory=dict[str, str])
    tolerated: bool = False
    tests: JobTests | None = None
    environment_url: str = ""
    must_repeat: bool = False
    """Whether the attempt has no result, because a shard did not run its share."""
