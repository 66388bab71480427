"""Tests for the state of a single task, case by case. `test_state.py` compares with the reference implementation."""

from coterie_protocols.clock.event import Event
from coterie_protocols.clock.ops import ExecutionGuarantee, Status
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.scheduling.tasks.task import ATTEMPTS_LOST_MAX, TaskAttemptState, TaskView
from protocols.builders import EventBuilder, claim, done, key, release, run_of, spec, submit
from protocols.histories import Observer
from protocols.naive import ReferenceState


class Case:
    """A run with one task `t` and the workers 2 to 4."""

    def __init__(self, retries: int = 0, care: ExecutionGuarantee = "normal") -> None:
        self.pen = EventBuilder()
        self.workers = [2, 3, 4]
        for worker in self.workers:
            self.pen.join(worker)
        self.pen.join(5, "observe")
        self.submission = self.pen.write(1, submit(retries=retries, care=care))
        self.run = run_of(self.submission)

    def add_claim(self, author: int, attempt: int = 1, supersedes: Event | None = None, *, knows: bool = True) -> Event:
        """Write a claim. With `knows=False` its only parent is the submission, so it is concurrent with other
        claims.
        """
        parents = None if knows else [self.submission]
        return self.pen.write(author, claim(self.run, "t", attempt, supersedes), parents=parents)

    def add_result(self, author: int, at: Event, status: Status = "success", attempt: int = 1) -> Event:
        return self.pen.write(author, done(self.run, at, status, attempt=attempt))

    def add_release(self, author: int, at: Event, attempt: int = 1) -> Event:
        return self.pen.write(author, release(self.run, at, attempt=attempt))

    def by_rank(self, attempt: int = 1) -> list[int]:
        """Return the workers, nearest first."""
        naive = ReferenceState(self.pen.events).run(self.run)
        return sorted(self.workers, key=lambda worker: naive.order("t", attempt, key(worker).peer_id))

    def get_view(self) -> TaskView:
        """Return the task's view after applying the events one by one."""
        observer = Observer(self.pen.coterie)
        for event in self.pen.events:
            observer.receive(event)
        run = observer.state.run(self.run)
        assert isinstance(run, Run)
        return run.get_view("t", observer.state.authority)

    def get_task_state(self) -> TaskAttemptState:
        """Return the task's state according to its own records, ignoring the run."""
        return self.get_view().state


def test_unclaimed_task_is_open() -> None:
    view = Case().get_view()
    assert (view.state.phase, view.state.attempt, view.ready, view.status) == ("open", 1, True, None)


def test_nearest_concurrent_claim_wins() -> None:
    case = Case()
    near, far = case.by_rank()[0], case.by_rank()[2]
    case.add_claim(far, knows=False)
    better = case.add_claim(near, knows=False)
    task_state = case.get_task_state()
    assert (task_state.phase, task_state.claim and task_state.claim.cid) == ("claimed", better.cid)


def test_later_claim_cannot_take_over_the_same_attempt() -> None:
    case = Case()
    near, far = case.by_rank()[0], case.by_rank()[2]
    first = case.add_claim(far)
    case.add_claim(near)
    assert case.get_task_state().claim is not None
    assert case.get_task_state().claim.cid == first.cid


def test_invalid_earlier_claim_does_not_block_others() -> None:
    case = Case()
    case.add_claim(5)  # an observer
    valid_claim = case.add_claim(2)
    assert case.get_task_state().claim.cid == valid_claim.cid


def test_a_result_ends_the_task() -> None:
    case = Case()
    claim_event = case.add_claim(2)
    result = case.add_result(2, claim_event)
    view = case.get_view()
    assert (view.status, view.ready, view.state.phase) == ("success", False, "ended")
    assert view.done is not None
    assert view.done.header.cid == result.cid


def test_result_from_a_non_holder_is_ignored() -> None:
    case = Case()
    claim_event = case.add_claim(2)
    case.add_result(3, claim_event)
    case.add_release(3, claim_event)
    assert case.get_task_state().phase == "claimed"


def test_result_for_the_wrong_attempt_is_ignored() -> None:
    case = Case()
    claim_event = case.add_claim(2)
    case.add_result(2, claim_event, attempt=2)
    assert case.get_task_state().phase == "claimed"


def test_release_opens_the_next_attempt() -> None:
    case = Case()
    claim_event = case.add_claim(2)
    case.add_release(2, claim_event)
    task_state = case.get_task_state()
    assert (task_state.phase, task_state.attempt, task_state.claim and task_state.claim.cid) == (
        "open",
        2,
        claim_event.cid,
    )


def test_takeover_must_supersede_a_valid_claim_of_the_previous_attempt() -> None:
    case = Case()
    first = case.add_claim(2)
    case.add_claim(3, 2, None)
    case.add_claim(3, 3, first)
    assert case.get_task_state().attempt == 1
    second = case.add_claim(4, 2, first)
    assert (case.get_task_state().attempt, case.get_task_state().claim.cid) == (2, second.cid)


def test_result_of_the_earlier_attempt_wins_even_if_it_arrives_later() -> None:
    case = Case()
    first = case.add_claim(2)
    second = case.add_claim(3, 2, first)
    case.add_result(3, second, "failure", attempt=2)
    assert case.get_view().status == "failure"
    case.add_result(2, first)
    assert (case.get_view().status, case.get_task_state().attempt) == ("success", 1)


def test_result_of_the_nearer_claim_wins() -> None:
    case = Case()
    near, far = case.by_rank()[0], case.by_rank()[2]
    worse, better = case.add_claim(far, knows=False), case.add_claim(near, knows=False)
    case.add_result(far, worse, "failure")
    assert case.get_view().status == "failure"
    case.add_result(near, better)
    assert case.get_view().status == "success"


def test_failures_are_retried_up_to_the_limit() -> None:
    case = Case(retries=1)
    first = case.add_claim(2)
    case.add_result(2, first, "failure")
    assert (case.get_task_state().phase, case.get_task_state().attempt, case.get_task_state().failures) == (
        "open",
        2,
        1,
    )
    second = case.add_claim(3, 2, first)
    case.add_result(3, second, "failure", attempt=2)
    assert (case.get_view().status, case.get_task_state().attempt) == ("failure", 2)


def test_a_cancelled_attempt_is_not_retried() -> None:
    case = Case(retries=5)
    case.add_result(2, case.add_claim(2), "cancelled")
    assert case.get_view().status == "cancelled"


def give_up(case: Case, times: int) -> Event:
    """Claim and release `times` attempts."""
    claim_event = None
    for attempt in range(1, times + 1):
        claim_event = case.add_claim(2, attempt, claim_event)
        case.add_release(2, claim_event, attempt)
    assert claim_event is not None
    return claim_event


def test_repeatedly_released_task_fails() -> None:
    case = Case()
    give_up(case, ATTEMPTS_LOST_MAX - 1)
    assert case.get_view().status is None
    give_up(case := Case(), ATTEMPTS_LOST_MAX)
    assert (case.get_view().status, case.get_view().reason) == (
        "failure",
        "abandoned after 20 unfinished attempts",
    )


def test_abandoned_task_stays_failed_despite_later_claims() -> None:
    case = Case()
    last = give_up(case, ATTEMPTS_LOST_MAX)
    again = case.add_claim(3, ATTEMPTS_LOST_MAX + 1, last)
    assert case.get_view().status == "failure"
    case.add_result(3, again, attempt=ATTEMPTS_LOST_MAX + 1)
    assert case.get_view().status == "failure"


def test_spec_builder_defaults_the_job_to_the_task_id() -> None:
    assert spec("a").job == "a"
