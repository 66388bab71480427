"""A scheduling scenario with a submitting founder and three workers, one of which is under test."""

from coterie_protocols.clock.event import Event
from coterie_protocols.clock.ops import ExecutionGuarantee, Status, TaskSpec
from coterie_protocols.effects import Effect, StartTask
from coterie_protocols.scheduling.settings import SchedulerSettings
from coterie_protocols.stimuli import TaskEnded, TaskResult
from protocols.builders import EventBuilder, claim, run_of, submit
from protocols.replica_harness import SCHEDULING, ReplicaHarness, ranking

WORKERS = (2, 3, 4)
LEASE_S = SCHEDULING.lease_s


class SchedulerScenario:
    """A founder that only submits, and three workers. The worker under test has the given rank for task `t`."""

    def __init__(
        self,
        *tasks: TaskSpec,
        rank: int = 0,
        settings: SchedulerSettings = SCHEDULING,
        care: ExecutionGuarantee = "normal",
        retries: int = 0,
        present: tuple[int, ...] = (0, 1, 2),
        first: str = "t",
        attempt: int = 1,
    ) -> None:
        self.pen = pen = EventBuilder()
        for worker in WORKERS:
            pen.join(worker)
        before = list(pen.events)
        self.submission = pen.write(1, submit(*tasks, care=care, retries=retries))
        self.run = run_of(self.submission)
        self.ranking = ranking(pen, self.submission, WORKERS, first, attempt)
        self.stage = ReplicaHarness(pen, self.ranking[rank], settings, known=before)
        self.others = [worker for at, worker in enumerate(self.ranking) if at != rank]
        self.stage.connect(*(self.ranking[at] for at in present if at != rank))
        self.stage.wait(5.0)

    def begin(self) -> list[Effect]:
        """Deliver the submission."""
        return self.stage.deliver_events(self.submission)

    def starts(self, seconds: float) -> list[tuple[float, str, int]]:
        """Return (time, task, attempt) for each task that starts within `seconds`."""
        start = self.stage.now
        timed_effects = [(0.0, effect) for effect in self.stage.deliver_events(self.submission)] + self.stage.wait(
            seconds
        )
        return [
            (round(at - start if at else 0.0, 3), effect.task, effect.attempt)
            for at, effect in timed_effects
            if isinstance(effect, StartTask)
        ]

    def claim_of(self, peer: int, task: str = "t", attempt: int = 1, supersedes: Event | None = None) -> Event:
        """Write a claim by another peer that follows only the submission and the superseded claim."""
        parents = [self.submission, *([supersedes] if supersedes else [])]
        return self.pen.write(peer, claim(self.run, task, attempt, supersedes), parents=parents)


def report_result(play: ReplicaHarness, start: StartTask, status: Status = "success") -> list[Effect]:
    """Report that the runner finished the task."""
    ended = TaskEnded(start.run, start.task, start.claim, TaskResult(status))
    return play.handle(ended)
