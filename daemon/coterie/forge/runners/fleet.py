"""Decides how many runners there should be, and which have to go: a pure machine.

It looks at levels, never at edges: whatever was heard or missed, each look compares the jobs that wait or run with the
runners that there are. A runner belongs to labels and not to a job, so one that takes the job of another does no harm.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Final, Literal

from coterie.forge.runners.messages import QueueNews
from coterie_protocols.backoff import compute_backoff

Phase = Literal["waiting", "running", "success", "failure", "stopped"]
"""The state of a runner on our machines: no machine has it yet, it runs, or how it ended."""
LIVE: Final = ("waiting", "running")

STARTS_MAX: Final = 32
"""The starts of one look: if more are wanted, the next look starts them."""
SURPLUS_S: Final = 30.0
"""A runner without a job stays so long: it may take the next one."""
FAILED_S_MAX: Final = 300.0
"""The longest pause after runners that failed one after the other."""
ORPHAN_S: Final = 120.0
"""A registered runner that nobody knows may still be on its way for so long."""
APPEAR_S: Final = 300.0
"""A runner that a machine has begun must have come to the server by then."""


@dataclass(frozen=True, slots=True)
class Room:
    """The slots of all machines that run runners, and how many other jobs want one of them or have it."""

    slots: int
    others: int = 0


@dataclass(frozen=True, slots=True)
class Registered:
    """A runner as its server lists it."""

    id: int
    name: str
    busy: bool = False
    online: bool = False
    """Has it ever come? One that a machine has just begun to start has not."""


@dataclass(frozen=True, slots=True)
class FleetStep:
    """The next moves: how many runners to start, and which have no use."""

    start: int = 0
    surplus: tuple[str, ...] = ()


@dataclass(slots=True)
class Fleet:
    """The runners for one queue, at most `runners_max`. With `shares`, other jobs keep up to half of the slots.

    `tells_jobs`: the queue says which runner takes which job. Then one that ends without a job has failed, whatever
    its exit code.
    """

    runners_max: int
    shares: bool = True
    tells_jobs: bool = True
    demand: int = 0
    """The jobs that wait for a runner or have one."""
    failures: int = 0
    """The runners that failed one after the other."""
    _begun: set[str] = field(default_factory=set[str])
    """The runners that were started here, and have not been seen to end."""
    _busy: set[str] = field(default_factory=set[str])
    _done: set[str] = field(default_factory=set[str])
    _surplus_since: float | None = None
    _resting_until: float = float("-inf")
    _missed_since: dict[str, float] = field(default_factory=dict[str, float])

    @property
    def problem(self) -> str:
        """Tells what people should know of the runners; empty if all is well."""
        if self.failures < 2:
            return ""
        return f"the last {self.failures} runners ended without a job: their logs say why"

    def capacity(self, room: Room) -> int:
        """The number of runners that there may be at once. Others leave us half of the slots, and at least one."""
        kept = min(room.others, room.slots // 2) if self.shares else 0
        return min(self.runners_max, room.slots - kept)

    def hear(self, news: QueueNews) -> None:
        """Takes what the queue told; it may be told again, or never."""
        self.demand = news.demand
        self._busy.update(news.started)
        self._done.update(news.completed)
        if news.completed:
            self._succeed()

    def begun(self, name: str) -> None:
        """A runner was started here."""
        self._begun.add(name)

    def fail(self, now: float) -> None:
        """A runner failed or could not be started: after several, the next one is started later each time."""
        self.failures += 1
        self._resting_until = now + compute_backoff(self.failures, 1.0, FAILED_S_MAX) if self.failures > 1 else now

    def look(self, room: Room, runners: Mapping[str, Phase], now: float) -> FleetStep:
        """Compares what is wanted with the runners that there are, by name; `now` is in monotonic seconds."""
        self._count_failures(runners, now)
        live = [name for name, phase in runners.items() if phase in LIVE and name not in self._done]
        missing = min(self.demand, self.capacity(room)) - len(live)
        if missing > 0 and now >= self._resting_until:
            return FleetStep(start=min(missing, STARTS_MAX))
        idle = [name for name in live if name not in self._busy]
        excess = min(len(live) - self.demand, len(idle))
        if excess <= 0:
            self._surplus_since = None
            return FleetStep()
        if self._surplus_since is None:
            self._surplus_since = now
        if now < self._surplus_since + SURPLUS_S:
            return FleetStep()
        idle.sort(key=lambda name: runners[name] == "running")
        return FleetStep(surplus=tuple(idle[:excess]))

    def deadline(self, now: float) -> float:
        """The time of the next look that may decide something else without news; infinity for none."""
        times = [self._resting_until] if self._resting_until > now else []
        if self._surplus_since is not None and self._surplus_since + SURPLUS_S > now:
            times.append(self._surplus_since + SURPLUS_S)
        return min(times, default=float("inf"))

    def lost(
        self, registered: Iterable[Registered], runners: Mapping[str, Phase], mark: str, now: float
    ) -> list[Registered]:
        """The registered runners with our `mark` that run nowhere any more, or have never come."""
        idle = [each for each in registered if each.name.startswith(mark) and not each.busy]
        patience_s = {each.name: self._patience_s(each, runners.get(each.name)) for each in idle}
        missed = (name for name, wait_s in patience_s.items() if wait_s < float("inf"))
        self._missed_since = {name: self._missed_since.get(name, now) for name in missed}
        return [each for each in idle if now - self._missed_since.get(each.name, now) >= patience_s[each.name]]

    def _patience_s(self, runner: Registered, phase: Phase | None) -> float:
        """The time for which nothing is done about a runner without a job; infinity where all is well."""
        if phase not in LIVE:
            return ORPHAN_S
        return APPEAR_S if phase == "running" and not runner.online else float("inf")

    def _count_failures(self, runners: Mapping[str, Phase], now: float) -> None:
        """Notes how runners ended."""
        for name in [name for name in self._begun if runners.get(name, "waiting") not in LIVE]:
            self._begun.remove(name)
            had_job = name in self._busy or name in self._done or not self.tells_jobs
            if runners[name] == "success" and had_job:
                self._succeed()
                if name not in self._done:
                    self.demand = max(0, self.demand - 1)  # the queue tells it later, or at the next look
            elif runners[name] != "stopped":
                self.fail(now)
        self._busy &= runners.keys()
        self._done &= runners.keys()

    def _succeed(self) -> None:
        self.failures = 0
        self._resting_until = float("-inf")
