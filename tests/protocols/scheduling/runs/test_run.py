"""Tests for the tasks of a run as a whole: needs, matrices, cancellation and the run's status."""

from dataclasses import replace

import pytest

from coterie_protocols.clock.event import Event, decode_event_untrusted
from coterie_protocols.clock.ops import ATTEMPT_MAX, RULES_V2, RULES_V3, TASKS_MAX, Artifact, Saved, Status, TaskSpec
from coterie_protocols.clock.submission import RULES_V4, RULES_V5
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.scheduling.runs.run_records import compute_run_id
from coterie_protocols.scheduling.tasks.task import ATTEMPTS_EXCUSED_MAX, ATTEMPTS_LOST_MAX, TaskView
from protocols.builders import EventBuilder, cancel, claim, done, release, run_of, spec, submit
from protocols.histories import Observer


class Case:
    """A run submitted by the founder, in which member 2 executes tasks in the order that a test chooses."""

    def __init__(self, *tasks: TaskSpec, retries: int = 0, rules: int = RULES_V2) -> None:
        self.pen = EventBuilder()
        self.pen.join(2)
        self.pen.join(3, "work")
        self.submission = self.pen.write(1, replace(submit(*tasks, retries=retries), rules=rules))
        self.id = run_of(self.submission)
        self.observer = Observer(self.pen.coterie)
        self.catch_up()

    def catch_up(self) -> None:
        """Deliver all events to the observer."""
        for event in self.pen.events:
            if self.observer.receive(event):
                run = self.observer.state.run(self.id)
                if run is not None:
                    for task in run.specs:  # fills the caches
                        run.get_view(task, self.observer.state.authority)

    @property
    def run(self) -> Run:
        """The observer's view of the run."""
        run = self.observer.state.run(self.id)
        assert run is not None
        return run

    def claim(self, task: str) -> Event:
        """Claim a task as member 2."""
        event = self.pen.write(2, claim(self.id, task))
        self.catch_up()
        return event

    def end(self, task: str, status: Status = "success") -> Event:
        """Claim a task and write its result."""
        event = self.pen.write(2, done(self.id, self.claim(task), status, task=task))
        self.catch_up()
        return event

    def lose(self, task: str, attempts: int = ATTEMPTS_LOST_MAX, unfit: bool = False) -> None:
        """Claim and release a task until it is abandoned."""
        held: Event | None = None
        for attempt in range(1, attempts + 1):
            held = self.pen.write(2, claim(self.id, task, attempt, held))
            self.pen.write(2, replace(release(self.id, held, task=task, attempt=attempt), unfit=unfit))
        self.catch_up()

    def cancel(self, author: int = 1, task: str = "") -> None:
        """Cancel the run or one task."""
        self.pen.write(author, cancel(self.id, task=task))
        self.catch_up()

    def view(self, task: str) -> TaskView:
        return self.run.get_view(task, self.observer.state.authority)

    def ready(self) -> list[str]:
        """Return the tasks that can be claimed."""
        return [task for task in self.run.specs if self.view(task).ready]

    def statuses(self) -> dict[str, Status | None]:
        return {task: self.view(task).status for task in self.run.specs}

    def status(self) -> str:
        """Return the run's status."""
        return self.run.get_status(self.observer.state.authority)


def matrix(count: int, *, fail_fast: bool = False, max_parallel: int = 0, coe: bool = False) -> list[TaskSpec]:
    """Build the matrix tasks `m0`, `m1`, ... of one job."""
    return [
        spec(f"m{i}", job="m", fail_fast=fail_fast, max_parallel=max_parallel, continue_on_error=coe)
        for i in range(count)
    ]


def test_needs_come_first() -> None:
    case = Case(spec("a"), spec("b", "a"), spec("c"))
    assert (case.ready(), case.status(), case.view("b").reason) == (
        ["a", "c"],
        "queued",
        "waiting for its dependencies",
    )
    case.claim("c")
    assert (case.ready(), case.status()) == (["a"], "running")
    case.end("a")
    assert case.ready() == ["b"]


@pytest.mark.parametrize("status", ["failure", "cancelled", "skipped"])
def test_dependents_of_an_unsuccessful_task_are_skipped_transitively(status: Status) -> None:
    case = Case(spec("a"), spec("b", "a"), spec("c", "b"), spec("last", "c", conditional=True))
    case.end("a", status)
    assert case.statuses() == {"a": status, "b": "skipped", "c": "skipped", "last": None}
    assert case.view("b").reason == "needs a, which did not succeed"
    assert case.ready() == ["last"]  # a peer must evaluate its condition


def test_continue_on_error_is_a_success_for_dependents() -> None:
    case = Case(spec("a", continue_on_error=True), spec("b", "a"))
    case.end("a", "failure")
    assert (case.ready(), case.view("a").status) == (["b"], "failure")
    case.end("b")
    assert case.status() == "success"


def test_fail_fast_cancels_the_rest_of_the_matrix() -> None:
    case = Case(*matrix(3, fail_fast=True), spec("after", "m0", "m1", "m2"))
    running = case.claim("m2")
    case.end("m1", "failure")
    assert case.statuses() == {"m0": "cancelled", "m1": "failure", "m2": "cancelled", "after": None}
    assert case.view("m0").reason == "fail-fast: m1 failed"
    assert case.status() == "running"  # m2 may still clean up
    case.pen.write(2, done(case.id, running, task="m2"))
    case.catch_up()
    assert (case.view("after").status, case.status()) == ("skipped", "failure")
    assert case.view("m2").status == "success"  # it finished before the cancellation arrived


def test_continue_on_error_does_not_trigger_fail_fast() -> None:
    case = Case(*matrix(2, fail_fast=True, coe=True))
    case.end("m0", "failure")
    assert case.ready() == ["m1"]


def test_abandoned_task_triggers_fail_fast() -> None:
    case = Case(*matrix(2, fail_fast=True))
    case.lose("m0")
    assert case.statuses() == {"m0": "failure", "m1": "cancelled"}


def test_max_parallel_limits_ready_tasks() -> None:
    case = Case(*matrix(4, max_parallel=2))
    assert (case.ready(), case.view("m2").reason) == (["m0", "m1"], "max-parallel is 2")
    case.claim("m0")
    assert case.ready() == ["m1"]
    case.end("m1")
    assert case.ready() == ["m2"]


def test_abandoned_task_frees_its_max_parallel_slot() -> None:
    case = Case(*matrix(2, max_parallel=1))
    case.lose("m0")
    assert case.ready() == ["m1"]


def test_cancelled_task_frees_its_max_parallel_slot() -> None:
    case = Case(*matrix(4, max_parallel=2))
    case.cancel(task="m0")
    assert case.ready() == ["m1", "m2"]
    claimed = case.claim("m1")
    case.cancel(task="m1")
    assert case.ready() == ["m2"]  # m1 may still clean up
    case.pen.write(2, release(case.id, claimed, task="m1"))
    case.catch_up()
    assert case.ready() == ["m2", "m3"]


def test_cancel_ends_tasks_without_a_result() -> None:
    case = Case(spec("a"), spec("b"), spec("c", "b"))
    case.end("a")
    case.claim("b")
    case.cancel()
    assert case.statuses() == {"a": "success", "b": "cancelled", "c": "cancelled"}
    assert (case.status(), case.view("b").reason) == ("cancelled", "enough")


@pytest.mark.parametrize(
    ("rules", "after_cancel", "expected"),
    [(RULES_V3, True, "cancelled"), (RULES_V3, False, "skipped"), (RULES_V2, False, "cancelled")],
)
def test_dependents_stay_skipped_unless_the_failure_followed_the_cancel(
    rules: int, after_cancel: bool, expected: Status
) -> None:
    pen = EventBuilder()
    id = run_of(pen.write(1, replace(submit(spec("a"), spec("b", "a"), spec("c", "b")), rules=rules)))
    claimed = pen.write(1, claim(id, "a"))
    pen.write(1, cancel(id))
    pen.write(1, replace(done(id, claimed, "failure", task="a"), after_cancel=after_cancel))
    observer = Observer(pen.coterie)
    for event in pen.events:
        observer.receive(decode_event_untrusted(event.data))
    state = observer.state
    assert [state.runs[0].get_view(task, state.authority).status for task in "bc"] == [expected] * 2


def test_cancel_without_the_submit_role_is_ignored() -> None:
    case = Case(spec("a"))
    case.cancel(author=3)
    assert case.ready() == ["a"]


def test_needs_context() -> None:
    case = Case(*matrix(3), spec("after", "m0", "m1", "m2", conditional=True), spec("end", "after"))
    case.end("m0")
    case.end("m1", "failure")
    case.end("m2")
    authority = case.observer.state.authority
    results = case.run.get_need_results(case.run.specs["after"], authority)
    assert {job: result.result for job, result in results.items()} == {"m": "failure"}
    assert results["m"].outputs == {"made": "success"}  # from the last matrix job
    assert case.run.get_ancestor_results(case.run.specs["end"], authority) == {"m": "failure", "after": "success"}
    consumed = case.run.get_consumed(case.run.specs["after"], authority)
    assert consumed == {task: case.view(task).done.header.cid for task in ("m0", "m1", "m2")}


@pytest.mark.parametrize(
    ("ends", "result"),
    [(("success", "cancelled"), "cancelled"), (("skipped", "skipped"), "skipped"), (("skipped", "success"), "success")],
)
def test_job_result_is_the_worst_matrix_result(ends: tuple[Status, Status], result: Status) -> None:
    case = Case(*matrix(2), spec("after", "m0", "m1", conditional=True))
    for index, status in enumerate(ends):
        case.end(f"m{index}", status)
    authority = case.observer.state.authority
    assert case.run.get_need_results(case.run.specs["after"], authority)["m"].result == result


def test_statuses_of_runs() -> None:
    case = Case(spec("a"), spec("b"))
    assert case.status() == "queued"
    case.end("a", "cancelled")
    assert case.status() == "running"
    case.end("b")
    assert case.status() == "cancelled"  # a task was cancelled, although the run was not


def test_the_longest_chain_of_needs() -> None:
    chain = [spec("0"), *(spec(str(i), str(i - 1)) for i in range(1, TASKS_MAX))]
    case = Case(*chain)
    assert case.ready() == ["0"]
    case.end("0", "failure")
    assert case.view(str(TASKS_MAX - 1)).status == "skipped"
    assert case.status() == "failure"


def test_last_task_of_the_longest_chain_can_be_queried_first() -> None:
    pen = EventBuilder()
    event = pen.write(1, submit(spec("0"), *(spec(str(i), str(i - 1)) for i in range(1, TASKS_MAX))))
    observer = Observer(pen.coterie)
    observer.receive_all(pen.events)
    run = observer.state.run(run_of(event))
    assert run is not None
    assert run.get_view(str(TASKS_MAX - 1), observer.state.authority).reason == "waiting for its dependencies"


def test_early_claims_are_ranked_once_the_run_arrives() -> None:
    pen = EventBuilder()
    pen.join(2)
    pen.join(3)
    submission = pen.write(1, submit())
    run = run_of(submission)
    early = [pen.write(author, claim(run), parents=[pen.genesis]) for author in (2, 3)]
    first, last = Observer(pen.coterie), Observer(pen.coterie)
    first.receive_all(pen.events)
    last.receive_all([event for event in pen.events if event is not submission])
    assert last.state.run(run) is None
    last.receive(submission)
    assert last.look() == first.look()
    task_state = last.state.runs[0].get_view("t", last.state.authority).state
    assert task_state.claim is not None
    assert task_state.claim.cid in {event.cid for event in early}


def test_two_runs_of_one_event() -> None:
    pen = EventBuilder()
    event = pen.write(1, submit(), submit(spec("other")))
    observer = Observer(pen.coterie)
    observer.receive_all(pen.events)
    assert [run.id for run in observer.state.runs] == [compute_run_id(event.cid, 0), compute_run_id(event.cid, 1)]
    assert len(compute_run_id(event.cid, 0)) == 26


@pytest.mark.parametrize(
    ("tasks", "concerned"),
    [
        ([*matrix(50, fail_fast=True), spec("report", "m")], ["m0"]),
        (matrix(50, max_parallel=2), ["m0", "m2"]),
        ([spec("m0"), *(spec(f"m{number}", f"m{number - 1}") for number in range(1, 50))], ["m0", "m1"]),
    ],
    ids=["matrix", "max-parallel", "chain"],
)
def test_success_touches_only_affected_tasks(tasks: list[TaskSpec], concerned: list[str]) -> None:
    case = Case(*tasks)
    case.end("m0")
    assert case.observer.touched == {(case.id, task) for task in concerned}


@pytest.mark.parametrize(
    ("rules", "attempts", "status"),
    [
        (RULES_V4, ATTEMPTS_LOST_MAX, "failure"),
        (RULES_V5, 2 * ATTEMPTS_LOST_MAX, None),
        (RULES_V5, ATTEMPTS_LOST_MAX + ATTEMPTS_EXCUSED_MAX, "failure"),
    ],
)
def test_the_releases_of_an_unfit_machine_do_not_count_in_new_runs(rules: int, attempts: int, status) -> None:
    case = Case(rules=rules)
    case.lose("t", attempts, unfit=True)
    assert case.view("t").status == status


@pytest.mark.parametrize(
    ("rules", "author", "saving", "attempts", "status"),
    [
        (RULES_V5, 2, {5}, 4 + ATTEMPTS_LOST_MAX, None),
        (RULES_V5, 2, {5}, 5 + ATTEMPTS_LOST_MAX, "failure"),
        (RULES_V5, 2, {ATTEMPTS_LOST_MAX}, ATTEMPTS_LOST_MAX, None),
        (RULES_V5, 1, {5}, ATTEMPTS_LOST_MAX, "failure"),
        (RULES_V4, 2, {5}, ATTEMPTS_LOST_MAX, "failure"),
        pytest.param(RULES_V5, 2, range(0, ATTEMPT_MAX + 1, 10), ATTEMPT_MAX, "failure", marks=pytest.mark.slow),
    ],
)
def test_state_that_its_holder_saved_resets_the_lost_attempts(rules, author, saving, attempts, status) -> None:
    case = Case(rules=rules)
    held = None
    for attempt in range(1, attempts + 1):
        held = case.pen.write(2, claim(case.id, "t", attempt, held))
        if attempt in saving:
            case.pen.write(author, Saved(case.id, "t", held.cid, has_state=True))
        case.pen.write(2, release(case.id, held, task="t", attempt=attempt))
    case.catch_up()
    assert case.view("t").status == status


def test_only_the_attempt_in_progress_publishes_artifacts() -> None:
    case = Case(rules=RULES_V5)
    held = case.claim("t")

    def publish(author: int, name: str) -> None:
        case.pen.write(
            author, Saved(case.id, "t", held.cid, artifacts=(Artifact(name, case.run.submission.op.plan, 1),))
        )

    def list_names() -> list[str]:
        case.catch_up()
        return list(case.run.find_uploads(case.observer.state.authority, is_lost=lambda _: False))

    publish(2, "own")
    publish(3, "forged")
    assert list_names() == ["own"]
    assert case.run.get_artifacts(case.observer.state.authority) == ()
    case.pen.write(3, claim(case.id, "t", 2, held))
    assert list_names() == []


def test_a_published_artifact_does_not_reset_the_lost_attempts() -> None:
    case = Case(rules=RULES_V5)
    held = None
    for attempt in range(1, ATTEMPTS_LOST_MAX + 1):
        held = case.pen.write(2, claim(case.id, "t", attempt, held))
        case.pen.write(2, Saved(case.id, "t", held.cid, artifacts=(Artifact("a", case.run.submission.op.plan, 1),)))
        case.pen.write(2, release(case.id, held, task="t", attempt=attempt))
    case.catch_up()
    assert case.view("t").status == "failure"
