"""The frames of the decision protocol and of lease renewal, and their wire representation."""

from dataclasses import dataclass

from coterie_protocols.clock.decision_encoding import (
    decided_to_value,
    parse_ballot_untrusted,
    parse_decided_untrusted,
    parse_optional_hex,
    parse_slot_untrusted,
    slot_to_value,
)
from coterie_protocols.clock.decisions import Ballot, DecisionValue, Slot
from coterie_protocols.clock.submission_decoding import parse_run_id_untrusted
from coterie_protocols.encoding import Value, event_cid_from_text_untrusted
from coterie_protocols.fields import Fields
from coterie_protocols.identity import SIGNATURE_BYTES
from coterie_protocols.names import MS_MAX, Cid, RunId

Accepted = tuple[Ballot, DecisionValue]


@dataclass(frozen=True, slots=True)
class VoteRequest:
    """A request to accept `value` or, if that is None, to promise to accept no lower ballot."""

    slot: Slot
    epoch: int
    ballot: Ballot
    value: DecisionValue | None


@dataclass(frozen=True, slots=True)
class Vote:
    """The response to the request with `ballot`. It is a rejection if `promised` is a different ballot.

    A promise includes the value that the voter `accepted` last. An acceptance has a `signature` instead. `restored`
    means that the voter may have forgotten earlier votes on this slot.
    """

    slot: Slot
    ballot: Ballot
    promised: Ballot
    accepted: Accepted | None = None
    signature: bytes = b""
    restored: bool = False


@dataclass(frozen=True, slots=True)
class LeaseRequest:
    """A request to renew the lease of a protected task. `sent_ms` is a time on the holder's monotonic clock."""

    run: RunId
    task: str
    claim: Cid
    epoch: int
    sent_ms: int


@dataclass(frozen=True, slots=True)
class LeaseAck:
    """A voter's statement that it has not voted to abort the task. For `restored`, see `Vote`."""

    request: LeaseRequest
    restored: bool


VoteMessage = VoteRequest | Vote | LeaseRequest | LeaseAck


def vote_message_to_value(message: VoteMessage) -> dict[str, Value]:
    """Return the wire representation of a message."""
    match message:
        case VoteRequest():
            return {
                "kind": "propose",
                **slot_to_value(message.slot),
                "epoch": message.epoch,
                "ballot": list(message.ballot),
                "value": None if message.value is None else decided_to_value(message.value),
            }
        case Vote():
            return {
                "kind": "vote",
                **slot_to_value(message.slot),
                "ballot": list(message.ballot),
                "promised": list(message.promised),
                "accepted": accepted_to_value(message.accepted),
                "signature": message.signature.hex(),
                "restored": message.restored,
            }
        case LeaseRequest():
            claim: dict[str, Value] = {"run": message.run, "task": message.task, "claim": message.claim}
            return {"kind": "renew", **claim, "epoch": message.epoch, "sent": message.sent_ms}
        case LeaseAck():
            return {**vote_message_to_value(message.request), "kind": "renewed", "restored": message.restored}


def accepted_to_value(accepted: Accepted | None) -> Value:
    """Return the wire representation of an accepted value and its ballot."""
    return None if accepted is None else {"ballot": list(accepted[0]), "value": decided_to_value(accepted[1])}


def parse_accepted_untrusted(value: object) -> Accepted | None:
    """Parse an accepted value and its ballot. Raise BadMessage if they are malformed."""
    if value is None:
        return None
    fields = Fields(value, "accepted")
    return parse_ballot_untrusted(fields.raw("ballot")), parse_decided_untrusted(fields.raw("value"))


def parse_vote_message_untrusted(kind: str, fields: Fields) -> VoteMessage:
    """Parse a frame of the kind `propose`, `vote`, `renew` or `renewed`. Raise BadMessage if it is malformed."""
    if kind in ("renew", "renewed"):
        request = LeaseRequest(
            run=parse_run_id_untrusted(fields),
            task=fields.text("task"),
            claim=event_cid_from_text_untrusted(fields.raw("claim")),
            epoch=fields.integer("epoch", 0, MS_MAX),
            sent_ms=fields.integer("sent", 0, MS_MAX),
        )
        return request if kind == "renew" else LeaseAck(request, fields.flag("restored"))
    slot, ballot = parse_slot_untrusted(fields), parse_ballot_untrusted(fields.raw("ballot"))
    if kind == "propose":
        value = None if fields.raw("value") is None else parse_decided_untrusted(fields.raw("value"))
        return VoteRequest(slot, fields.integer("epoch", 0, MS_MAX), ballot, value)
    return Vote(
        slot=slot,
        ballot=ballot,
        promised=parse_ballot_untrusted(fields.raw("promised")),
        accepted=parse_accepted_untrusted(fields.raw("accepted")),
        signature=parse_optional_hex(fields.raw("signature"), SIGNATURE_BYTES),
        restored=fields.flag("restored"),
    )
