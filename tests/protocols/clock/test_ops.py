"""Tests for op encoding. Ops round-trip, and a corrupted field yields an error, an unknown op or another valid op."""

from dataclasses import replace

import pytest

from coterie_protocols.clock import ops
from coterie_protocols.clock.decisions import Decision, Discard, SetVoters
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
from coterie_protocols.clock.placement import ExpectedRead, LargeInput, PlacementRecord
from coterie_protocols.encoding import Value, blob_cid_from_digest, decode_value_untrusted, encode
from coterie_protocols.errors import BadMessage
from protocols.builders import EventBuilder, cancel, claim, done, expand, key, register, release, run_of, spec, submit
from protocols.consensus.samples import DECISION_OPS
from protocols.mangling import generate_corruptions

pen = EventBuilder()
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
SAMPLE_OPS: dict[str, Op] = {
    "genesis": Genesis("home", bytes(16), {"quota": "7"}),
    "join": joined,
    "saved artifact": ops.Saved(RUN, "t", held.cid, artifacts=(ops.Artifact("a", FULL.plan, 1),)),
    "saved": ops.Saved(RUN, "t", held.cid, (ops.Cache("k", "v", "s", FULL.plan, 1),), has_state=True),
    "rules": Rules(invalidated_entries=(held.cid,)),
    "remove": Remove(key(2).peer_id, 7, held.cid, "lost", frozenset((get_entry_prefix(held.cid),))),
    "first removal": Remove(key(2).peer_id, 0, None),
    "role": SetRoles(key(2).peer_id, ("work",), 7, held.cid, (held.cid,), frozenset((get_entry_prefix(held.cid),))),
    "successor": SetSuccessor(key(2).peer_id),
    "recovery": RecoveryKey(key(2).peer_id),
    "submit": FULL,
    "claim": claim(RUN, "t", 2, held),
    "first claim": replace(claim(RUN), consumed={"a": held.cid}),
    "placed claim": replace(claim(RUN), placement=PlacementRecord(2, 3, ((key(2).peer_id, "was offline"),))),
    "submit with large inputs": replace(FULL, large_inputs=(LargeInput(FULL.plan, 2**30, "a"),)),
    "submit with expected reads": replace(FULL, reads=(ExpectedRead("a", "artifact", "dist-*"),)),
    "submit with preferred members": replace(FULL, preferred=(("aa", key(2).peer_id), ("b", key(2).peer_id))),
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
    "horizon part": HorizonPart({key(2).peer_id: 7, key(3).peer_id: 1}),
    **DECISION_OPS,
    "note": Note("github/acme/app", {"refs/heads/main": "0" * 40, "refs/heads/gone": ""}),
}


def parse_encoded(value: Value) -> Op:
    """Encode a value and parse it as an op received from a peer."""
    return parse_op_untrusted(decode_value_untrusted(encode(value), 1 << 20))


@pytest.mark.parametrize("op", SAMPLE_OPS.values(), ids=SAMPLE_OPS)
def test_round_trip(op: Op) -> None:
    value = op_to_value(op)
    assert parse_encoded(value) == op
    assert op_to_value(parse_encoded(value)) == value


@pytest.mark.parametrize("op", SAMPLE_OPS.values(), ids=SAMPLE_OPS)
def test_corrupted_fields(op: Op) -> None:
    bad = 0
    for corrupted in generate_corruptions(op_to_value(op)):
        try:
            parsed = parse_encoded(corrupted)
        except BadMessage:
            bad += 1
            continue
        if not isinstance(parsed, Unknown):
            # The op is within all limits, so this peer could have written it.
            assert parse_encoded(op_to_value(parsed)) == parsed
    assert bad > (
        10
        if isinstance(
            op,
            Rules
            | AdminOp
            | RecoveryKey
            | Unregister
            | Note
            | Checkpoint
            | HorizonPart
            | Decision
            | SetVoters
            | ops.Saved
            | Discard,
        )
        else 20
    )


@pytest.mark.parametrize("name", ["../outside", "/home/u/.ssh", "..", "", "a\0b\x1b[2J"])
def test_clock_accepts_any_artifact_name(name: str) -> None:
    """Release 0.1.0 accepts such events, so rejecting them would cause permanent divergence. Consumers validate
    names.
    """
    op = replace(done(RUN, held), artifacts=(Artifact(name, FULL.plan, 7),))
    assert parse_encoded(op_to_value(op)) == op


def replace_fields(op: Op, **changes: Value) -> dict[str, Value]:
    """Return the op's map with fields replaced."""
    return {**op_to_value(op), **changes}


def task(**changes: Value) -> list[Value]:
    """Build a one-task list with fields replaced."""
    return [{"id": "a", "job": "a", "needs": [], "labels": [], **changes}]


BAD: dict[str, Value] = {
    "no kind": {"name": "x"},
    "kind too long": {"op": "x" * 33},
    "kind is not a string": {"op": 1},
    "not a map": "claim",
    "no tasks": replace_fields(FULL, tasks=[]),
    "too many tasks": replace_fields(FULL, tasks=[*(task(id=str(i))[0] for i in range(ops.TASKS_MAX + 1))]),
    "a task twice": replace_fields(FULL, tasks=[*task(), *task()]),
    "a need that comes later": replace_fields(FULL, tasks=[*task(needs=["b"]), *task(id="b")]),
    "a task that needs itself": replace_fields(FULL, tasks=task(needs=["a"])),
    "an unknown need": replace_fields(FULL, tasks=task(needs=["z"])),
    "a matrix task without a job": replace_fields(FULL, tasks=[{"id": "a"}]),
    "a matrix task without an id": replace_fields(FULL, tasks=[*task(), {"labels": ["x"]}]),
    "a null group": replace_fields(FULL, group=None),
    "a group with a pending limit of 0": replace_fields(FULL, group={"name": "x", "pending": 0}),
    "a trigger key with one element": replace_fields(FULL, occasion=["nightly"]),
    "a schedule without a time zone": replace_fields(register("x"), schedules=[["0 5 * * *"]]),
    "a flag that is a number": replace_fields(FULL, tasks=task(**{"if": 1})),
    "a flag that is null": replace_fields(FULL, tasks=task(coe=None)),
    "a flag that is text": replace_fields(FULL, tasks=task(fail_fast="true")),
    "a limit that is null": replace_fields(FULL, tasks=task(max_parallel=None)),
    "a limit below zero": replace_fields(FULL, tasks=task(max_parallel=-1)),
    "priority of a thousand and one": replace_fields(FULL, priority=1001),
    "priority below zero": replace_fields(FULL, priority=-0.5),
    "an unknown placement": replace_fields(FULL, placement="here"),
    "an unknown execution guarantee": replace_fields(FULL, care="much"),
    "a plan that is an event": replace_fields(FULL, plan=held.cid),
    "a source that is an event": replace_fields(FULL, source=held.cid),
    "attempt 0": replace_fields(claim(RUN), attempt=0),
    "attempt 1001": replace_fields(claim(RUN), attempt=ops.ATTEMPT_MAX + 1),
    "a claim that is a blob": replace_fields(release(RUN, held), claim=FULL.plan),
    "an unknown status": replace_fields(done(RUN, held), status="fine"),
    "an output too long": replace_fields(done(RUN, held), outputs={"x": "y" * (ops.OUTPUT_CHARS_MAX + 1)}),
    "too many outputs": replace_fields(done(RUN, held), outputs={str(i): "" for i in range(ops.OUTPUTS_MAX + 1)}),
    "a reason too long": replace_fields(cancel(RUN), reason="x" * 513),
    "a run's name too long": replace_fields(cancel(RUN), run="x" * 33),
    "an unknown role": replace_fields(joined, certificate={**replace_fields(joined)["certificate"], "roles": ["root"]}),
    "no role": replace_fields(joined, certificate={**replace_fields(joined)["certificate"], "roles": []}),
    "no use": replace_fields(joined, certificate={**replace_fields(joined)["certificate"], "uses": 0}),
}


@pytest.mark.parametrize("value", BAD.values(), ids=BAD)
def test_rejects_invalid_ops(value: Value) -> None:
    with pytest.raises(BadMessage):
        parse_encoded(value)


def test_unknown_ops_are_parsed_but_cannot_be_written() -> None:
    op = parse_encoded({"op": "checkpoint", "at": [1, {"deep": True}]})
    assert op == Unknown("checkpoint")
    with pytest.raises(ValueError, match="cannot encode an op of unknown kind"):
        op_to_value(op)


def test_unknown_fields_are_ignored() -> None:
    assert parse_encoded(replace_fields(cancel(RUN), later=1)) == cancel(RUN)


def test_large_matrix_fits_into_an_event() -> None:
    systems = ("ubuntu-latest", "windows-latest", "macos-latest")
    combinations = [
        spec(f"test ({system}, 3.{minor}, {number})", "build", job="test", labels=(system,), fail_fast=True)
        for system in systems
        for minor in range(17)
        for number in range(5)
    ]
    chain = [spec(f"job{number}", f"job{number - 1}") for number in range(1, ops.TASKS_MAX)]
    for tasks in (
        [
            spec("build"),
            *combinations,
            *(replace(combination, id=f"{combination.id}!", job="more") for combination in combinations),
        ],
        chain,
    ):
        assert find_op_error(submit(spec("job0"), *tasks)) == ""


def test_matrix_tasks_encode_only_their_differences() -> None:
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


def test_result_omits_empty_job_reports() -> None:
    short = op_to_value(done(RUN, held))
    assert "jobs" not in short
    parsed = parse_encoded({**short, "jobs": []})
    assert isinstance(parsed, Done)
    assert parsed.jobs == ()


@pytest.mark.parametrize(
    "facts",
    [7, {"ref": 7}, {"actions": "a"}, {"actions": ["a"], "jobs": {"b": [1]}}, {"actions": ["a"], "jobs": {"b": [-1]}}],
)
def test_invalid_facts_are_ignored_as_in_earlier_releases(facts: Value) -> None:
    assert parse_encoded({**op_to_value(FULL), "facts": facts}) == FULL
