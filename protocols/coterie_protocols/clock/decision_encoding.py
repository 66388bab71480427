"""The wire representation of decisions and their parts. Malformed input raises only BadMessage."""

from typing import Final, cast

from coterie_protocols.clock.decisions import (
    CONFIRMED_EVENTS_MAX,
    EVENT_PREFIX_BYTES,
    TASK_KEY_BYTES,
    VOTERS_MAX,
    Abort,
    Ballot,
    Confirmation,
    Decision,
    DecisionValue,
    Discard,
    Ending,
    FinalStatus,
    Grant,
    Outcomes,
    Result,
    Seal,
    SetVoters,
    Slot,
    VoterChange,
)
from coterie_protocols.clock.ops import REASON_CHARS_MAX
from coterie_protocols.clock.submission_decoding import parse_run_id_untrusted
from coterie_protocols.clock.transitions import parse_transitions_untrusted, transitions_to_value
from coterie_protocols.encoding import Value, event_cid_from_text_untrusted
from coterie_protocols.errors import BadMessage
from coterie_protocols.fields import Fields
from coterie_protocols.identity import SIGNATURE_BYTES, PeerId, decode_peer_id_untrusted
from coterie_protocols.names import GROUP_CHARS_MAX, MS_MAX, STATUSES, TASKS_MAX, Status

OUTCOMES_MAX: Final = 2 * TASKS_MAX
"""Deferred tasks have outcomes too, although their combinations replace them."""
GRANTED_GROUPS_MAX: Final = 64
LEASE_MS_MAX: Final = 86_400_000


def decision_op_to_value(op: Decision | SetVoters | Discard) -> dict[str, Value]:
    """Return the wire representation of an op."""
    match op:
        case Decision():
            return {
                "op": "decision",
                **slot_to_value(op.slot),
                "epoch": op.epoch,
                "ballot": list(op.ballot),
                "value": decided_to_value(op.value),
                "signatures": [signature.hex() for signature in op.signatures],
            }
        case SetVoters():
            return {
                "op": "voters",
                "voters": list(op.voters),
                "named": op.named,
                "force": op.forced_position,
                **({"servers": True} if op.follows_servers else {}),
                **({"automatic": True} if op.is_automatic else {}),
            }
        case Discard():
            return {"op": "discard", "run": op.run, "task": op.task, "claim": op.claim}


def slot_to_value(slot: Slot) -> dict[str, Value]:
    """Return the fields that identify a slot."""
    return {"sequence": slot.sequence, "position": slot.position}


def decided_to_value(value: DecisionValue) -> dict[str, Value]:
    """Return the wire representation of a proposed or decided value."""
    match value:
        case Grant():
            return {
                "type": "grant",
                "run": value.run,
                "task": value.task,
                "claim": value.claim,
                **_outcomes_to_value(value.outcomes),
                "groups": list(value.groups),
                "order": value.order,
                "lease": value.lease_ms,
            }
        case Abort():
            ending = _ending_to_value(value.ending)
            return {"type": "abort", "run": value.run, "task": value.task, **ending, "claim": value.ending.claim.hex()}
        case Seal():
            return {
                "type": "seal",
                "run": value.run,
                "status": value.status,
                "ended": value.ended_ms,
                **_outcomes_to_value(value.outcomes),
                "cancel": value.cancel.hex(),
                "duplicate": value.invalidation,
            }
        case VoterChange():
            return {"type": "voters", "voters": list(value.voters), "nonce": value.nonce}
        case Confirmation():
            transitions = transitions_to_value(value.transitions)
            return {"type": "confirmation", "transitions": transitions, "events": list(value.events)}


def _ending_to_value(ending: Ending) -> dict[str, Value]:
    return {"status": ending.status, "reason": ending.reason}


def _outcomes_to_value(outcomes: Outcomes) -> dict[str, Value]:
    """List each status and reason only once, because many tasks end for the same reason."""
    endings: dict[Ending, int] = {}
    tasks: dict[str, Value] = {}
    for key, outcome in sorted(outcomes.items()):
        if isinstance(outcome, Result):
            tasks[key] = outcome.event.hex()
        else:
            tasks[key] = [endings.setdefault(Ending(outcome.status, outcome.reason), len(endings)), outcome.claim.hex()]
    return {"tasks": tasks, "endings": [_ending_to_value(ending) for ending in endings]}


def parse_decision_untrusted(fields: Fields) -> Decision:
    """Parse a `decision` op without verifying its signatures."""
    return Decision(
        slot=parse_slot_untrusted(fields),
        epoch=fields.integer("epoch", 0, MS_MAX),
        ballot=parse_ballot_untrusted(fields.raw("ballot")),
        value=parse_decided_untrusted(fields.raw("value")),
        signatures=fields.items("signatures", VOTERS_MAX, lambda item: parse_optional_hex(item, SIGNATURE_BYTES)),
    )


def parse_set_voters_untrusted(fields: Fields) -> SetVoters:
    """Parse a `voters` op."""
    return SetVoters(
        _parse_voters(fields),
        fields.flag("named"),
        fields.integer("force", 0, MS_MAX),
        follows_servers=fields.raw("servers") is True,
        is_automatic=fields.raw("automatic") is True,
    )


def parse_discard_untrusted(fields: Fields) -> Discard:
    """Parse a `discard` op."""
    claim = event_cid_from_text_untrusted(fields.raw("claim"))
    return Discard(parse_run_id_untrusted(fields), fields.text("task"), claim)


def parse_slot_untrusted(fields: Fields) -> Slot:
    """Parse the fields that identify a slot."""
    return Slot(fields.text("sequence", 32), fields.integer("position", 1, MS_MAX))


def parse_ballot_untrusted(value: object) -> Ballot:
    """Parse a ballot."""
    fields = _name_items(value, "ballot", ("round", "boot", "proposer"))
    proposer = decode_peer_id_untrusted(fields.raw("proposer"))
    return Ballot(fields.integer("round", 0, MS_MAX), fields.integer("boot", 0, MS_MAX), proposer)


def parse_decided_untrusted(value: object) -> DecisionValue:
    """Parse a proposed or decided value."""
    fields = Fields(value, "decided value")
    match fields.text("type", 16):
        case "grant":
            return Grant(
                run=parse_run_id_untrusted(fields),
                task=fields.text("task"),
                claim=event_cid_from_text_untrusted(fields.raw("claim")),
                outcomes=_parse_outcomes(fields),
                groups=fields.strings("groups", GRANTED_GROUPS_MAX, GROUP_CHARS_MAX),
                order=fields.integer("order", 0, MS_MAX),
                lease_ms=fields.integer("lease", 1, LEASE_MS_MAX),
            )
        case "abort":
            ending = _parse_ending(value, parse_optional_hex(fields.raw("claim"), EVENT_PREFIX_BYTES))
            return Abort(parse_run_id_untrusted(fields), fields.text("task"), ending)
        case "seal":
            return Seal(
                run=parse_run_id_untrusted(fields),
                status=cast(FinalStatus, fields.choice("status", STATUSES - {"skipped"})),
                ended_ms=fields.integer("ended", 0, MS_MAX),
                outcomes=_parse_outcomes(fields),
                cancel=parse_optional_hex(fields.raw("cancel"), EVENT_PREFIX_BYTES),
                invalidation=fields.text("duplicate", REASON_CHARS_MAX),
            )
        case "voters":
            return VoterChange(_parse_voters(fields), fields.text("nonce", 128))
        case "confirmation":
            events = fields.items("events", CONFIRMED_EVENTS_MAX, event_cid_from_text_untrusted)
            return Confirmation(parse_transitions_untrusted(fields), events)
        case kind:
            raise BadMessage(f"decided value: unknown type {kind!r}")


def parse_optional_hex(value: object, length: int) -> bytes:
    """Parse `length` bytes in hex, or an empty string."""
    return b"" if value == "" else Fields({"item": value}, "decision").hex("item", length)


def _parse_voters(fields: Fields) -> tuple[PeerId, ...]:
    voters = fields.items("voters", VOTERS_MAX, decode_peer_id_untrusted)
    if not voters or len(set(voters)) < len(voters):
        raise BadMessage("voters: expected at least one voter, and no duplicates")
    return voters


def _parse_ending(value: object, claim: bytes = b"") -> Ending:
    fields = Fields(value, "ending")
    return Ending(cast(Status, fields.choice("status", STATUSES)), fields.text("reason", REASON_CHARS_MAX), claim)


def _parse_outcomes(fields: Fields) -> Outcomes:
    endings = fields.items("endings", OUTCOMES_MAX, _parse_ending)

    def parse_outcome(value: object) -> Result | Ending:
        if isinstance(value, str):
            return Result(Fields({"result": value}, "outcome").hex("result", EVENT_PREFIX_BYTES))
        items = _name_items(value, "outcome", ("ending", "claim"))
        ending = endings[items.integer("ending", 0, len(endings) - 1)]
        return Ending(ending.status, ending.reason, parse_optional_hex(items.raw("claim"), EVENT_PREFIX_BYTES))

    outcomes = fields.mapping("tasks", OUTCOMES_MAX, parse_outcome)
    if any(len(key) != 2 * TASK_KEY_BYTES for key in outcomes):
        raise BadMessage("outcome: a task key has the wrong length")
    return outcomes


def _name_items(value: object, context: str, names: tuple[str, ...]) -> Fields:
    """Return the items of a fixed-length list as named fields."""
    items = cast(list[object], value) if isinstance(value, list) else []
    if len(items) != len(names):
        raise BadMessage(f"{context}: not a list of {len(names)} items")
    return Fields(dict(zip(names, items, strict=True)), context)
