"""Each op survives its round trip; each spoilt field makes it bad, an unknown kind, or another op of the same rank."""

from dataclasses import replace

import pytest

from coterie_protocols.clock import ops
from coterie_protocols.clock.op_decoding import parse_op_untrusted
from coterie_protocols.clock.op_encoding import op_to_value
from coterie_protocols.clock.op_limits import find_op_error
from coterie_protocols.clock.ops import (
    AdminOp,
    Artifact,
    Cache,
    Cancel,
    Checkpoint,
    ConcurrencyGroup,
    Done,
    Genesis,
    HorizonPart,
    JobReport,
    Join,
    Note,
    Op,
    RecoveryKey,
    Register,
    Remove,
    Rules,
    RunFacts,
    SetRoles,
    SetSuccessor,
    Submit,
    TaskSpec,
    TriggerKey,
    Unknown,
    Unregister,
    get_entry_prefix,
)
from coterie_protocols.encoding import Value, blob_cid_from_digest, decode_value_untrusted, encode
from coterie_protocols.errors import BadMessage
from protocols.building import Pen, cancel, claim, done, expand, key, register, release, run_of, spec, submit
from protocols.mangling import spoilt

pen = Pen()
joined = pen.join(2, "admin", labels=("gpu",)).ops[0]
held = pen.write(2, submit())
RUN = run_of(held)
assert isinstance(joined, Join)

FULL = Submit(
    workflow="ci.yml",
    event="push",
    plan=blob_cid_from_digest(bytes(32)),
    source=blob_cid_from_digest(b"\x01" * 32),
    inputs={"level": "9"},
    priority=1.5,
    placement="run",
    guarantee="at-most-once",
    retries=3,
    tasks=(spec("a"), TaskSpec("b (1)", "b", ("a",), ("linux",), True, True, True, 2)),
)
MATRIX = (
    spec("a", deferred=True),
    spec("b (1)", "a", job="b", labels=("linux",), fail_fast=True, max_parallel=2, group=ConcurrencyGroup("g")),
    spec("b (2)", "a", job="b", labels=("linux",), fail_fast=True, max_parallel=2, group=ConcurrencyGroup("g")),
    spec("b (3)", job="b", conditional=True, continue_on_error=True),
    spec("b (4)", "a", job="b", group=ConcurrencyGroup("g", True, 2)),
    spec("c", "b"),
)
EVERY: dict[str, Op] = {
    "genesis": Genesis("home", bytes(16), {"quota": "7"}),
    "join": joined,
    "rules": Rules(invalidated_entries=(held.cid,)),
    "remove": Remove(key(2).peer_id, 7, held.cid, "lost", frozenset((get_entry_prefix(held.cid),))),
    "first removal": Remove(key(2).peer_id, 0, None),
    "role": SetRoles(key(2).peer_id, ("work",), 7, held.cid, (held.cid,), frozenset((get_entry_prefix(held.cid),))),
    "heir": SetSuccessor(key(2).peer_id),
    "recovery": RecoveryKey(key(2).peer_id),
    "submit": FULL,
    "claim": claim(RUN, "t", 2, held),
    "first claim": replace(claim(RUN), consumed={"a": held.cid}),
    "release": release(RUN, held),
    "done": done(RUN, held),
    "full done": replace(done(RUN, held), log=FULL.plan, jobs=(JobReport("a", "success", 1, 2),)),
    "cancel": cancel(RUN),
    "cancel of a task": Cancel(RUN, "it waits", "t", waiting=True),
    "grouped submit": replace(
        FULL, group=ConcurrencyGroup("a", True, 3), trigger_key=TriggerKey("nightly", "1"), tasks=MATRIX
    ),
    "result with files": replace(
        done(RUN, held),
        artifacts=(Artifact("site", FULL.plan, 7),),
        caches=(Cache("deps-1", "v", "refs/heads/main", FULL.plan, 9),),
        steps=FULL.plan,
    ),
    "submit with facts": replace(FULL, facts=RunFacts("github.com/a/b", "refs/heads/x", {"b": ("a/b@v1", "c/d@v2")})),
    "submit with tags": replace(FULL, facts=RunFacts("app", tags={"": ("p2p-only",), "b": ("web-scraping",)})),
    "submit with few facts": replace(FULL, facts=RunFacts("app")),
    "submit with the path of its file": replace(FULL, facts=RunFacts("app", workflow="ci/test.yml")),
    "expand": expand(RUN, held, *MATRIX),
    "register": Register("nightly", FULL.plan, FULL.source, ("push",), (("0 5 * * *", "UTC"),), "all", "skip"),
    "unregister": Unregister("nightly"),
    "register shared": Register("nightly", FULL.plan, None, (), (("0 5 * * *", ""),), shared=True),
    "unregister shared": Unregister("nightly", shared=True),
    "checkpoint": Checkpoint({key(2).peer_id: 7}, 9, 1_000, bytes(32), (("app", "ci.yml", 3),), frozenset([RUN])),
    "checkpoint in parts": Checkpoint({}, 9, 1_000, bytes(32), parts=(bytes(32), b"\x01" * 32)),
    "part of a cut": HorizonPart({key(2).peer_id: 7, key(3).peer_id: 1}),
    "note": Note("github/acme/app", {"refs/heads/main": "0" * 40, "refs/heads/gone": ""}),
}


def through(value: Value) -> Op:
    """Reads an op as if it had come from a peer."""
    return parse_op_untrusted(decode_value_untrusted(encode(value), 1 << 20))


@pytest.mark.parametrize("op", EVERY.values(), ids=EVERY)
def test_round_trip(op: Op) -> None:
    value = op_to_value(op)
    assert through(value) == op
    assert op_to_value(through(value)) == value


@pytest.mark.parametrize("op", EVERY.values(), ids=EVERY)
def test_spoilt_fields(op: Op) -> None:
    bad = 0
    for worse in spoilt(op_to_value(op)):
        try:
            again = through(worse)
        except BadMessage:
            bad += 1
            continue
        if not isinstance(again, Unknown):
            assert through(op_to_value(again)) == again  # within all bounds: it could be written by us
    assert bad > (
        10 if isinstance(op, Rules | AdminOp | RecoveryKey | Unregister | Note | Checkpoint | HorizonPart) else 20
    )


@pytest.mark.parametrize("name", ["../outside", "/home/u/.ssh", "..", "", "a\0b\x1b[2J"])
def test_any_text_is_an_artifacts_name_in_the_clock(name: str) -> None:
    """Release 0.1.0 accepts such events, so whoever refused one would differ for good. Its users judge the name."""
    op = replace(done(RUN, held), artifacts=(Artifact(name, FULL.plan, 7),))
    assert through(op_to_value(op)) == op


def wrong(op: Op, **changes: Value) -> dict[str, Value]:
    """The op's map with fields replaced."""
    return {**op_to_value(op), **changes}


def task(**changes: Value) -> list[Value]:
    """Makes a task with fields replaced."""
    return [{"id": "a", "job": "a", "needs": [], "labels": [], **changes}]


BAD: dict[str, Value] = {
    "no kind": {"name": "x"},
    "kind too long": {"op": "x" * 33},
    "kind is no text": {"op": 1},
    "no map": "claim",
    "no tasks": wrong(FULL, tasks=[]),
    "too many tasks": wrong(FULL, tasks=[*(task(id=str(i))[0] for i in range(ops.TASKS_MAX + 1))]),
    "a task twice": wrong(FULL, tasks=[*task(), *task()]),
    "a need that comes later": wrong(FULL, tasks=[*task(needs=["b"]), *task(id="b")]),
    "a task that needs itself": wrong(FULL, tasks=task(needs=["a"])),
    "a need that is nowhere": wrong(FULL, tasks=task(needs=["z"])),
    "a cell of no job": wrong(FULL, tasks=[{"id": "a"}]),
    "a cell without an id": wrong(FULL, tasks=[*task(), {"labels": ["x"]}]),
    "a group that is null of its own": wrong(FULL, group=None),
    "a group where nobody may wait": wrong(FULL, group={"name": "x", "pending": 0}),
    "an occasion of one text": wrong(FULL, occasion=["nightly"]),
    "a schedule without a time zone": wrong(register("x"), schedules=[["0 5 * * *"]]),
    "a flag that is a number": wrong(FULL, tasks=task(**{"if": 1})),
    "a flag that is null": wrong(FULL, tasks=task(coe=None)),
    "a flag that is text": wrong(FULL, tasks=task(fail_fast="true")),
    "a limit that is null": wrong(FULL, tasks=task(max_parallel=None)),
    "a limit below zero": wrong(FULL, tasks=task(max_parallel=-1)),
    "priority of a thousand and one": wrong(FULL, priority=1001),
    "priority below zero": wrong(FULL, priority=-0.5),
    "a placement of no meaning": wrong(FULL, placement="here"),
    "care of no meaning": wrong(FULL, care="much"),
    "a plan that is an event": wrong(FULL, plan=held.cid),
    "a source that is an event": wrong(FULL, source=held.cid),
    "attempt 0": wrong(claim(RUN), attempt=0),
    "attempt 1001": wrong(claim(RUN), attempt=ops.ATTEMPT_MAX + 1),
    "a claim that is a blob": wrong(release(RUN, held), claim=FULL.plan),
    "a status of no meaning": wrong(done(RUN, held), status="fine"),
    "an output too long": wrong(done(RUN, held), outputs={"x": "y" * (ops.OUTPUT_CHARS_MAX + 1)}),
    "too many outputs": wrong(done(RUN, held), outputs={str(i): "" for i in range(ops.OUTPUTS_MAX + 1)}),
    "a reason too long": wrong(cancel(RUN), reason="x" * 513),
    "a run's name too long": wrong(cancel(RUN), run="x" * 33),
    "an unknown role": wrong(joined, certificate={**wrong(joined)["certificate"], "roles": ["root"]}),
    "no role": wrong(joined, certificate={**wrong(joined)["certificate"], "roles": []}),
    "no use": wrong(joined, certificate={**wrong(joined)["certificate"], "uses": 0}),
}


@pytest.mark.parametrize("value", BAD.values(), ids=BAD)
def test_bad_ops(value: Value) -> None:
    with pytest.raises(BadMessage):
        through(value)


def test_ops_of_a_later_version_are_kept_and_never_written() -> None:
    op = through({"op": "checkpoint", "at": [1, {"deep": True}]})
    assert op == Unknown("checkpoint")
    with pytest.raises(ValueError, match="can't be written"):
        op_to_value(op)


def test_fields_of_a_later_version_are_passed_over() -> None:
    assert through(wrong(cancel(RUN), later=1)) == cancel(RUN)


def test_a_great_matrix_fits_into_an_event() -> None:
    systems = ("ubuntu-latest", "windows-latest", "macos-latest")
    cells = [
        spec(f"test ({system}, 3.{minor}, {number})", "build", job="test", labels=(system,), fail_fast=True)
        for system in systems
        for minor in range(17)
        for number in range(5)
    ]
    alone = [spec(f"job{number}", f"job{number - 1}") for number in range(1, ops.TASKS_MAX)]
    for tasks in ([spec("build"), *cells, *(replace(each, id=f"{each.id}!", job="more") for each in cells)], alone):
        assert find_op_error(submit(spec("job0"), *tasks)) == ""


def test_the_cells_of_a_matrix_say_what_tells_them_apart() -> None:
    value = op_to_value(expand(RUN, held, *MATRIX))
    tasks = value["tasks"]
    assert isinstance(tasks, list)
    assert tasks[0] == {"job": "a", "deferred": True}
    assert tasks[2] == {"id": "b (2)"}
    assert tasks[4] == {
        "id": "b (4)",
        "needs": ["a"],
        "if": False,
        "coe": False,
        "group": {"name": "g", "cancel": True, "pending": 2},
    }


def test_a_result_without_job_reports_is_as_short_as_can_be() -> None:
    short = op_to_value(done(RUN, held))
    assert "jobs" not in short
    again = through({**short, "jobs": []})
    assert isinstance(again, Done)
    assert again.jobs == ()


@pytest.mark.parametrize(
    "facts",
    [7, {"ref": 7}, {"actions": "a"}, {"actions": ["a"], "jobs": {"b": [1]}}, {"actions": ["a"], "jobs": {"b": [-1]}}],
)
def test_spoilt_facts_count_as_none_as_in_a_release(facts: Value) -> None:
    assert through({**op_to_value(FULL), "facts": facts}) == FULL
