"""Tests for the order in which open tasks are claimed: first a delay by rank, then a queue for a free slot."""

from collections import Counter
from dataclasses import replace

from coterie_protocols.clock.ops import RunId
from coterie_protocols.identity import PeerId
from coterie_protocols.priority_queue import AGING_S
from coterie_protocols.scheduling.claims.open_tasks import OpenTask, OpenTasks, TaskKey
from coterie_protocols.scheduling.claims.workers import LocalWorkers, WorkerTaskQueues
from coterie_protocols.scheduling.settings import MemberLimits
from coterie_protocols.sync.messages import MemberUsage
from protocols.builders import key

RUN = RunId("r")
ME, BEA, CHRIS = (key(number).peer_id for number in (1, 2, 3))


def open_task(
    task: str, *, opens_at: float = 0.0, priority: float = 3.0, lamport: int = 1, nearest: bool = True, by: PeerId = ME
) -> OpenTask:
    """Build an open task for a first attempt."""
    return OpenTask(
        (RUN, task), by, 1, None, opens_at, priority, lamport, bytes(32), frozenset(), False, is_nearest=nearest
    )


def open_tasks(*entry: OpenTask, limits: MemberLimits | None = None) -> OpenTasks:
    """Build a queue that contains the given tasks."""
    result = OpenTasks(limits or MemberLimits(ME))
    for task in entry:
        result.add(task)
    return result


def waits(**seconds: float | None) -> dict[TaskKey, float | None]:
    """Return the delays by task key."""
    return {(RUN, task): wait for task, wait in seconds.items()}


def order(queue: OpenTasks, now: float, **seconds: float | None) -> list[str]:
    """Pop all due tasks and return their IDs in order."""
    taken: list[str] = []
    while (entry := queue.pop_due(now, waits(**seconds))) is not None:
        taken.append(entry.key[1])
    return taken


def test_each_task_is_due_after_its_delay() -> None:
    queue = open_tasks(open_task("a", opens_at=10.0), open_task("b"), open_task("c"))
    seconds: dict[str, float | None] = {"a": 0.0, "b": 1.0, "c": None}
    assert queue.get_next_due(waits(**seconds)) == 1.0
    assert order(queue, 0.5, **seconds) == []
    assert order(queue, 1.0, **seconds) == ["b"]
    assert queue.get_next_due(waits(**seconds)) == 10.0
    assert order(queue, 99.0, **seconds) == ["a"]
    assert queue.get_next_due(waits(**seconds)) == float("inf")  # a task that does not fit is never due
    assert [entry.key for entry in queue] == [(RUN, "c")]


def test_orders_by_priority_then_distance_then_age() -> None:
    queue = open_tasks(
        open_task("far", lamport=1, nearest=False),
        open_task("late", lamport=3),
        open_task("early", lamport=2),
        open_task("urgent and far", priority=1.0, nearest=False),
    )
    seconds = {"far": 1.0, "late": 0.0, "early": 0.0, "urgent and far": 1.0}
    assert order(queue, 1.0, **seconds) == ["urgent and far", "early", "late", "far"]


def test_due_task_stays_due() -> None:
    queue = open_tasks(open_task("a"), open_task("b"))
    first = queue.pop_due(5.0, waits(a=0.0, b=0.0))
    assert first is not None
    assert len(queue) == 1
    assert list(queue.waiting) == []
    assert queue.get_next_due({}) == float("-inf")
    assert order(queue, 5.0) == ["b"]


def test_aging_raises_priority() -> None:
    queue = open_tasks(open_task("old", priority=5.0), open_task("new", priority=3.5, opens_at=2 * AGING_S))
    assert order(queue, 2 * AGING_S, old=0.0, new=0.0) == ["old", "new"]


def test_open_task_can_be_replaced_or_removed_in_any_state() -> None:
    queue = open_tasks(open_task("a"), open_task("b"), open_task("c"))
    assert order(queue, 0.0, a=0.0) == ["a"]
    queue.add(open_task("b", opens_at=7.0))
    assert queue.get((RUN, "b")) == open_task("b", opens_at=7.0)
    queue.pop_due(7.0, waits(b=0.0, c=0.0))
    for task in ("b", "c", "nowhere"):
        queue.remove((RUN, task))
    assert (len(queue), queue.get_next_due({}), queue.get((RUN, "c"))) == (0, float("inf"), None)


def test_member_with_fewer_running_tasks_precedes_priority() -> None:
    flood = [open_task(str(number), by=BEA, priority=0.0) for number in range(3)]
    queue = open_tasks(*flood, open_task("of chris", by=CHRIS, lamport=9))
    due = waits(**dict.fromkeys(("0", "1", "2", "of chris"), 0.0))
    running = Counter({BEA: 1})
    taken = []
    while (entry := queue.pop_due(0.0, due, running)) is not None:
        taken.append(entry.key[1])
        running[entry.member] += 1
    assert taken == ["of chris", "0", "1", "2"]


def test_running_limit_applies_to_other_members_only() -> None:
    both = [open_task(f"{name}{number}", by=by) for name, by in (("b", BEA), ("m", ME)) for number in range(3)]
    queue = open_tasks(*both, limits=MemberLimits(ME, running_max=1))
    due = waits(**{entry.key[1]: 0.0 for entry in both})
    assert queue.pop_due(0.0, due, {BEA: 1, ME: 5}) == both[3]
    assert [queue.pop_due(0.0, due, {BEA: 1}) for _ in range(3)] == [both[4], both[5], None]
    assert queue.get_next_due(due, {BEA: 1}) == float("inf")  # until one of the running tasks ends
    assert queue.get_next_due(due) == float("-inf")
    assert queue.pop_due(0.0, due) == both[0]


def test_no_task_starts_for_a_member_over_its_disk_quota() -> None:
    limits = MemberLimits(ME, over_disk_quota={BEA: MemberUsage(BEA, "disk", 9, 9)})
    queue = open_tasks(open_task("b", by=BEA), open_task("c", by=CHRIS), limits=limits)
    assert order(queue, 0.0, b=0.0, c=0.0) == ["c"]
    limits.over_disk_quota = {}
    assert order(queue, 0.0) == ["b"]


def test_tasks_left_to_others_do_not_count_toward_the_queue_limit() -> None:
    others = [replace(open_task(name, by=BEA), counts_toward_limit=False) for name in "xyz"]
    queue = open_tasks(*others, open_task("a", by=BEA), open_task("b", by=BEA), limits=MemberLimits(ME, queued_max=1))
    assert [entry.key[1] for entry in queue.waiting] == ["x", "y", "z", "a"]
    for name in "xyza":
        queue.remove((RUN, name))
    queue.admit(0.0)
    assert [entry.key[1] for entry in queue.waiting] == ["b"]


def test_tasks_over_the_queue_limit_are_admitted_later_in_order() -> None:
    queue = open_tasks(*(open_task(name, by=BEA) for name in "abcd"), limits=MemberLimits(ME, queued_max=2))
    due = waits(**dict.fromkeys("abcd", 0.0))
    assert [entry.key[1] for entry in queue.waiting] == ["a", "b"]
    assert len(queue) == 4
    assert order(queue, 0.0, **dict.fromkeys("abcd", 0.0)) == ["a", "b"]
    queue.admit(5.0)
    assert [(entry.key[1], entry.opens_at) for entry in queue.waiting] == [("c", 5.0), ("d", 5.0)]
    queue.add(open_task("e", by=BEA))
    queue.add(open_task("mine"))
    queue.remove((RUN, "e"))
    queue.remove((RUN, "c"))
    assert queue.get((RUN, "e")) is None
    assert [entry.key[1] for entry in queue.waiting] == ["d", "mine"]
    assert queue.pop_due(5.0, due, {}) == open_task("d", by=BEA, opens_at=5.0)


def test_urgent_tasks_cannot_starve_another_member_on_one_slot() -> None:
    flood = [open_task(str(number), by=BEA, priority=0.0) for number in range(30)]
    queue = open_tasks(*flood, open_task("of chris", by=CHRIS, lamport=9))
    due = {task.key: 0.0 for task in queue}
    taken = [queue.pop_due(60.0 * minute, due) for minute in range(13)]
    assert [task and task.member for task in taken] == [*[BEA] * 11, CHRIS, BEA]


def test_urgent_tasks_cannot_starve_another_member_on_one_worker() -> None:
    queues = WorkerTaskQueues(MemberLimits(ME), LocalWorkers())
    queues.local.waiting[1] = frozenset({"a", "b"})
    for number in range(30):
        queues.add(replace(open_task(str(number), by=BEA, priority=0.0), tags=frozenset({"a"})))
        queues.add(replace(open_task(f"{number} of chris", by=CHRIS), tags=frozenset({"b"})))
    due = {task.key: 0.0 for task in queues}
    taken = [queues.pop_due(1, 60.0 * minute, due, {}) for minute in range(13)]
    assert [task and task.member for task in taken] == [*[BEA] * 11, CHRIS, BEA]


def in_repository(task: str, **fields: float) -> OpenTask:
    """Build a task of the repository that the first letter of its ID names."""
    return replace(open_task(task, **fields), repository=task[0])


def pop_first(now: float, *tasks: OpenTask, running: str = "", served: str = "") -> str:
    queue = open_tasks(*tasks)
    queue.repository_turns.running = Counter(running)
    for repository in served:
        queue.repository_turns.record_claim(repository)
    return order(queue, now, **{task.key[1]: 0.0 for task in tasks})[0]


def test_repository_with_the_fewest_slots_goes_first_and_then_the_least_recently_served() -> None:
    tasks = [in_repository(name, lamport=number) for number, name in enumerate("abc")]
    assert pop_first(0.0, *tasks) == "a"
    assert pop_first(0.0, *tasks, running="aabcc", served="acb") == "b"
    assert pop_first(0.0, *tasks, running="aabc", served="acb") == "c"


def test_aging_does_not_keep_a_backlog_ahead_of_another_repository() -> None:
    backlog, now = in_repository("a"), 10 * AGING_S
    for priority, waited_s, first in ((3.0, 0.0, "b"), (2.0, 0.0, "b"), (4.0, 0.0, "a"), (4.0, AGING_S, "b")):
        push = in_repository("b", priority=priority, opens_at=now - waited_s, lamport=2)
        assert pop_first(now, backlog, push, served="a") == first


def test_turn_of_a_repository_does_not_pass_an_urgent_task_or_another_member() -> None:
    old, urgent = in_repository("a", priority=5.0, opens_at=-10 * AGING_S), in_repository("b", priority=1.0, lamport=2)
    assert pop_first(0.0, old, urgent, in_repository("c", lamport=3), served="ba") == "b"
    assert pop_first(0.0, in_repository("a"), replace(in_repository("b", lamport=2), member=BEA), served="a") == "a"
