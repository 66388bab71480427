"""Edge cases of SPEC.md: unusual events that every peer must accept, and events that every peer must reject."""

from collections.abc import Iterator, Mapping
from typing import Any

from coterie_protocols.clock.event import Event
from coterie_protocols.clock.op_encoding import op_to_value
from coterie_protocols.clock.ops import RunId
from coterie_protocols.encoding import Value, blob_cid_from_digest, encode_link
from coterie_protocols.formats.unixfs import LEAF_BYTES, compute_file_cid
from protocols.builders import EventBuilder, claim, done, key, raw_body, seal, submit

AUTHOR = 2
BLOB = blob_cid_from_digest(bytes(32))
Named = Iterator[tuple[str, bytes]]


def with_op(pen: EventBuilder, op: Mapping[str, Value], **others: Value) -> bytes:
    """Return the author's last event, signed again with only this op."""
    last = pen.last[key(AUTHOR).peer_id]
    return seal(key(AUTHOR), {**raw_body(last), "ops": [{**op, **others}]})


def without(op: Mapping[str, Value], *names: str) -> dict[str, Value]:
    """Return the op without the named fields."""
    return {name: value for name, value in op.items() if name not in names}


def generate_unusual_valid_events(pen: EventBuilder) -> Named:
    """Yield events with unusual but valid ops."""
    submission, result = op_to_value(submit()), op_to_value(done(RunId("r"), pen.genesis))
    later: dict[str, Value] = {"op": "later"}
    yield "a key that the page does not name", with_op(pen, submission, later=1)
    yield "all left out that may be", with_op(pen, without(submission, "source", "inputs", "group", "occasion"))
    yield "nothing but the fields without a default", with_op(pen, without(result, "outputs", "log", "jobs", "steps"))
    yield "a blob of more than one leaf", with_op(pen, submission, plan=compute_file_cid(bytes(LEAF_BYTES + 1)))
    yield "a priority with no fraction, as a float", with_op(pen, submission, priority=3.0)
    yield "a priority that is an integer", with_op(pen, submission, priority=3)
    yield "256 characters outside of the basic plane", with_op(pen, submission, workflow="😀" * 256)
    yield "names that are special elsewhere", with_op(pen, later, __proto__=1, constructor={}, **{"": None})
    yield "numbers of 64 bits", with_op(pen, later, most=2**64 - 1, least=-(2**64), small=5e-324)
    yield "a link to any event", with_op(pen, later, at=encode_link(pen.coterie))
    yield "a run again", with_op(pen, submission, rerun={"run": "r", "attempt": 2, "failed": True})
    yield "a run again of a spoilt kind, which counts as none", with_op(pen, submission, rerun={"run": 7})
    yield "rules of a later version", with_op(pen, {"op": "rules", "version": 3})
    yield "a spoilt removal, which counts as none", with_op(pen, {"op": "remove", "member": "x", "seq": 0})
    yield "spoilt roles, which count as none", with_op(pen, {"op": "role", "roles": ["king"]})
    yield "a spoilt heir, which counts as none", with_op(pen, {"op": "heir"})
    yield "a spoilt recovery key, which counts as none", with_op(pen, {"op": "recovery", "invite": "me"})
    yield "spoilt rules, which count as none", with_op(pen, {"op": "rules", "version": "2", "void": ["x"]})
    needs: list[Value] = [{"job": "a"}, {"job": "a", "id": "b", "needs": ["a"]}, {"id": "c", "needs": ["b"]}]
    yield "tasks that need some of their own job", with_op(pen, submission, tasks=needs)


def generate_bad_op_events(pen: EventBuilder) -> Named:
    """Yield correctly signed events that must be rejected because of their ops."""
    submission, claimed = op_to_value(submit()), op_to_value(claim(RunId("r")))
    first: Any = raw_body(pen.entries[AUTHOR])
    join = first["ops"][0]
    later: dict[str, Value] = {"op": "later"}
    yield "an integer as a float", with_op(pen, claimed, attempt=1.0)
    yield "true for 1", with_op(pen, claimed, attempt=True)
    yield "null for a default", with_op(pen, submission, group=None)
    yield "a character too many", with_op(pen, submission, workflow="x" * 257)
    yield "a byte string", with_op(pen, later, what=b"\x00")
    yield "a link to a blob", with_op(pen, later, what=encode_link(BLOB))
    yield "a link to nothing, with a hash of no length", with_op(pen, later, what=b"\x01\x55\x00\x00")
    yield "a certificate with a ninth key", with_op(pen, join, certificate={**join["certificate"], "x": 1})
    yield "a task that needs a later one", with_op(pen, submission, tasks=[{"job": "a", "needs": ["b"]}, {"job": "b"}])
    yield "a task that needs itself", with_op(pen, submission, tasks=[{"job": "a", "needs": ["a"]}])
    yield "two tasks of one id", with_op(pen, submission, tasks=[{"job": "a"}, {"job": "b", "id": "a"}])
    yield "a cell of no job", with_op(pen, submission, tasks=[{"id": "a"}])


def generate_rejected_events(pen: EventBuilder) -> Named:
    """Yield well-formed events that must be rejected when inserted after those of `pen`."""
    last = pen.last[key(AUTHOR).peer_id]
    body, signer = raw_body(last), key(AUTHOR)
    lamport, seq = last.header.lamport, last.header.seq
    first = raw_body(pen.entries[AUTHOR])

    def entry(parent_events: list[Event], time_ms: int) -> bytes:
        greatest = max(event.header.lamport for event in parent_events)
        parents: list[Value] = [encode_link(event.cid) for event in parent_events]
        return seal(signer, {**first, "parents": parents, "lamport": greatest + 1, "time": time_ms})

    yield "a Lamport time too late", seal(signer, {**body, "lamport": lamport + 1})
    yield "a Lamport time too early", seal(signer, {**body, "lamport": lamport - 1})
    yield "a seq too many", seal(signer, {**body, "seq": seq + 1})
    yield "prev by another author", seal(signer, {**body, "prev": encode_link(pen.last[key(1).peer_id].cid)})
    yield "of another coterie", seal(signer, {**body, "coterie": encode_link(last.cid)})
    yield "a first event without a join", seal(signer, {**first, "ops": []})
    yield "a second genesis", EventBuilder(AUTHOR, rules=False, version=1).genesis.data
    yield "a join not over its issuer's entry", entry([pen.entries[3]], 7)
