"""Tests the state of one task case by case; `test_state.py` compares with the naive model at large."""

from coterie_protocols.clock.event import Event
from coterie_protocols.clock.ops import ExecutionGuarantee, Status
from coterie_protocols.scheduling.run import Run
from coterie_protocols.scheduling.task import ATTEMPTS_LOST_MAX, TaskAttemptState, TaskView
from protocols.building import Pen, claim, done, key, release, run_of, spec, submit
from protocols.histories import Observer
from protocols.naive import Naive


class Case:
    """A run of one task `t`, written by members 2 to 4, all of them workers."""

    def __init__(self, retries: int = 0, care: ExecutionGuarantee = "normal") -> None:
        self.pen = Pen()
        self.workers = [2, 3, 4]
        for worker in self.workers:
            self.pen.join(worker)
        self.pen.join(5, "observe")
        self.submission = self.pen.write(1, submit(retries=retries, care=care))
        self.run = run_of(self.submission)

    def add_claim(self, author: int, attempt: int = 1, supersedes: Event | None = None, *, knows: bool = True) -> Event:
        """A claim; one that does not know of any other is written over the submission alone."""
        over = None if knows else [self.submission]
        return self.pen.write(author, claim(self.run, "t", attempt, supersedes), parents=over)

    def add_result(self, author: int, at: Event, status: Status = "success", attempt: int = 1) -> Event:
        """A result."""
        return self.pen.write(author, done(self.run, at, status, attempt=attempt))

    def add_release(self, author: int, at: Event, attempt: int = 1) -> Event:
        """A claim given up."""
        return self.pen.write(author, release(self.run, at, attempt=attempt))

    def by_rank(self, attempt: int = 1) -> list[int]:
        """The workers, nearest first."""
        naive = Naive(self.pen.events).run(self.run)
        return sorted(self.workers, key=lambda worker: naive.order("t", attempt, key(worker).peer_id))

    def get_view(self) -> TaskView:
        """The state of the task, after a look at each step."""
        observer = Observer(self.pen.coterie)
        for event in self.pen.events:
            observer.receive(event)
        run = observer.state.run(self.run)
        assert isinstance(run, Run)
        return run.get_view("t", observer.state.authority)

    def get_task_state(self) -> TaskAttemptState:
        """The state of the task by its own records, its run left aside."""
        return self.get_view().state


def test_a_task_that_nobody_claimed_is_open() -> None:
    view = Case().get_view()
    assert (view.state.phase, view.state.attempt, view.ready, view.status) == ("open", 1, True, None)


def test_of_concurrent_claims_the_nearest_holds() -> None:
    case = Case()
    near, far = case.by_rank()[0], case.by_rank()[2]
    case.add_claim(far, knows=False)
    better = case.add_claim(near, knows=False)
    standing = case.get_task_state()
    assert (standing.phase, standing.claim and standing.claim.cid) == ("claimed", better.cid)


def test_who_knew_of_a_claim_cannot_take_the_attempt_away() -> None:
    case = Case()
    near, far = case.by_rank()[0], case.by_rank()[2]
    first = case.add_claim(far)
    case.add_claim(near)
    assert case.get_task_state().claim is not None
    assert case.get_task_state().claim.cid == first.cid


def test_a_void_claim_in_the_past_bars_nobody() -> None:
    case = Case()
    case.add_claim(5)  # an observer
    mine = case.add_claim(2)
    assert case.get_task_state().claim.cid == mine.cid


def test_a_result_ends_the_task() -> None:
    case = Case()
    held = case.add_claim(2)
    result = case.add_result(2, held)
    view = case.get_view()
    assert (view.status, view.ready, view.state.phase) == ("success", False, "ended")
    assert view.done is not None
    assert view.done.header.cid == result.cid


def test_a_result_by_another_than_the_holder_is_nothing() -> None:
    case = Case()
    held = case.add_claim(2)
    case.add_result(3, held)
    case.add_release(3, held)
    assert case.get_task_state().phase == "claimed"


def test_a_result_for_an_attempt_that_the_claim_is_not_of_is_nothing() -> None:
    case = Case()
    held = case.add_claim(2)
    case.add_result(2, held, attempt=2)
    assert case.get_task_state().phase == "claimed"


def test_a_released_attempt_opens_the_next_and_names_the_claim_to_follow() -> None:
    case = Case()
    held = case.add_claim(2)
    case.add_release(2, held)
    standing = case.get_task_state()
    assert (standing.phase, standing.attempt, standing.claim and standing.claim.cid) == ("open", 2, held.cid)


def test_a_takeover_must_name_a_valid_claim_of_the_attempt_before() -> None:
    case = Case()
    first = case.add_claim(2)
    case.add_claim(3, 2, None)
    case.add_claim(3, 3, first)
    assert case.get_task_state().attempt == 1
    second = case.add_claim(4, 2, first)
    assert (case.get_task_state().attempt, case.get_task_state().claim.cid) == (2, second.cid)


def test_the_result_of_the_earlier_attempt_counts_even_when_it_comes_later() -> None:
    case = Case()
    first = case.add_claim(2)
    second = case.add_claim(3, 2, first)
    case.add_result(3, second, "failure", attempt=2)
    assert case.get_view().status == "failure"
    case.add_result(2, first)
    assert (case.get_view().status, case.get_task_state().attempt) == ("success", 1)


def test_of_two_results_of_one_attempt_the_nearer_claims_counts() -> None:
    case = Case()
    near, far = case.by_rank()[0], case.by_rank()[2]
    worse, better = case.add_claim(far, knows=False), case.add_claim(near, knows=False)
    case.add_result(far, worse, "failure")
    assert case.get_view().status == "failure"
    case.add_result(near, better)
    assert case.get_view().status == "success"


def test_failures_are_retried_as_often_as_the_submission_says() -> None:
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
    """Claims and releases that many attempts."""
    held = None
    for attempt in range(1, times + 1):
        held = case.add_claim(2, attempt, held)
        case.add_release(2, held, attempt)
    assert held is not None
    return held


def test_a_task_that_everybody_gives_back_fails_in_the_end() -> None:
    case = Case()
    give_up(case, ATTEMPTS_LOST_MAX - 1)
    assert case.get_view().status is None
    give_up(case := Case(), ATTEMPTS_LOST_MAX)
    assert (case.get_view().status, case.get_view().reason) == (
        "failure",
        "abandoned after 20 unfinished attempts",
    )


def test_what_was_given_up_stays_so_whatever_is_claimed_afterwards() -> None:
    case = Case()
    last = give_up(case, ATTEMPTS_LOST_MAX)
    again = case.add_claim(3, ATTEMPTS_LOST_MAX + 1, last)
    assert case.get_view().status == "failure"
    case.add_result(3, again, attempt=ATTEMPTS_LOST_MAX + 1)
    assert case.get_view().status == "failure"


def test_specs_of_the_builder_are_jobs_of_their_own() -> None:
    assert spec("a").job == "a"
