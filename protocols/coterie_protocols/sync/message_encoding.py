"""Encoding and decoding of peer-to-peer messages."""

import base64
from collections.abc import Sequence
from typing import Final

from coterie_protocols.clock.event import (
    EVENT_BYTES_MAX,
    SEQ_MAX,
    frontier_from_bytes_untrusted,
    frontier_to_bytes,
)
from coterie_protocols.clock.ops import LABELS_MAX, MS_MAX, REASON_CHARS_MAX
from coterie_protocols.clock.partial_snapshot import PartialSnapshot, parse_snapshot_untrusted, snapshot_to_value
from coterie_protocols.encoding import (
    Value,
    decode_value_untrusted,
    encode,
    encode_link,
    event_cid_from_link_untrusted,
)
from coterie_protocols.errors import BadMessage, UnknownKind
from coterie_protocols.fields import Fields
from coterie_protocols.identity import SIGNATURE_BYTES, PeerId, decode_peer_id_untrusted
from coterie_protocols.policy import ALLOW_ALL, parse_policy_untrusted, policy_to_value
from coterie_protocols.resources import AMOUNT_MAX, machine_to_value, parse_machine_untrusted
from coterie_protocols.sync.messages import (
    ADDRESSES_MAX,
    ANNOUNCED_CLAIMS_MAX,
    ANNOUNCED_ENVELOPES_MAX,
    ANNOUNCED_HEADS_MAX,
    ANNOUNCED_INTERVAL_S_MAX,
    ANNOUNCED_QUOTAS_MAX,
    ANNOUNCED_WORKERS_MAX,
    CHECKPOINTS_PER_FRAME_MAX,
    EVENTS_PER_FRAME_MAX,
    FRAME_BYTES_MAX,
    GOSSIP_BYTES_MAX,
    GROUP_KEY_BYTES,
    INLINE_PLAN_BYTES_MAX,
    MACHINE_CHARS_MAX,
    RECORD_BYTES_MAX,
    RECORDS_PER_FRAME_MAX,
    Announcement,
    AnnouncementRequest,
    ClaimAck,
    ClaimQuery,
    ClockChunk,
    ClockChunkRequest,
    DrainCommand,
    Envelope,
    Events,
    EventsPruned,
    GroupKey,
    Heartbeat,
    JoinRejected,
    MemberUsage,
    Message,
    OfferAck,
    OfferQuery,
    PeerRecords,
    Probe,
    ProbeAck,
    RoutedMessage,
    SyncDone,
    SyncRequest,
)
from coterie_protocols.sync.votes import (
    LeaseAck,
    LeaseRequest,
    Vote,
    VoteRequest,
    parse_vote_message_untrusted,
    vote_message_to_value,
)

ROUTED_KINDS: Final = frozenset({"claim-query", "claim-ack", "offer-query", "offer-ack"})


def encode_message(message: Message) -> bytes:
    """Encode a message for the wire."""
    match message:
        case Announcement():
            return encode(_announcement_to_value(message))
        case Heartbeat():
            position: dict[str, Value] = {"boot": message.boot_ms, "n": message.number, "since": message.since}
            return encode({"kind": "beat", **position, "time": message.time_ms, "load": message.load_percent})
        case AnnouncementRequest():
            return encode({"kind": "reannounce"})
        case SyncRequest():
            snapshot_flag: dict[str, Value] = {"excerpt": True} if message.accepts_snapshot else {}
            return encode(
                {"kind": "want", "have": frontier_to_bytes(message.have, message.fingerprint), **snapshot_flag}
            )
        case SyncDone():
            have = frontier_to_bytes(message.have, message.fingerprint)
            return encode({"kind": "done", "reply": message.reply_requested, "have": have})
        case Events():
            return encode_events(message.events)
        case PeerRecords():
            fingerprint = None if message.fingerprint is None else message.fingerprint.hex()
            return encode(
                {"kind": "peers", "records": [record.hex() for record in message.records], "set": fingerprint}
            )
        case Probe():
            return encode({"kind": "probe", "about": message.about, "by": message.by, "n": message.number})
        case ProbeAck():
            signature = None if message.signature is None else message.signature.hex()
            probe_fields: dict[str, Value] = {"about": message.about, "by": message.by, "n": message.number}
            machine: dict[str, Value] = {"machine": message.machine} if message.machine else {}
            return encode({"kind": "vouch", **probe_fields, "signature": signature, **machine})
        case JoinRejected():
            return encode({"kind": "refused", "reason": message.reason})
        case DrainCommand():
            return encode({"kind": "drain", "on": message.on, "keep": message.persistent})
        case ClaimQuery() | ClaimAck() | OfferQuery() | OfferAck():
            return encode(_routed_message_to_value(message))
        case VoteRequest() | Vote() | LeaseRequest() | LeaseAck():
            return encode(vote_message_to_value(message))
        case EventsPruned():
            return encode({"kind": "forgotten", "checkpoints": list(message.checkpoints)})
        case PartialSnapshot():
            return encode({"kind": "excerpt", **snapshot_to_value(message)})
        case ClockChunkRequest():
            return encode({"kind": "all", "after": message.after})
        case ClockChunk():
            return encode({"kind": "part", "events": list(message.events), "next": message.next})
        case GroupKey():
            metadata: dict[str, Value] = {
                "n": message.number,
                "made": message.created_ms,
                "without": message.excluded_hash.hex(),
            }
            return encode({"kind": "key", "secret": message.secret.hex(), **metadata})


def encode_events(events: Sequence[bytes]) -> bytes:
    """Encode an `Events` message."""
    return encode({"kind": "events", "events": list(events)})


def _routed_message_to_value(message: RoutedMessage) -> dict[str, Value]:
    match message:
        case ClaimQuery():
            return {"kind": "claim-query", "claim": encode_link(message.claim)}
        case ClaimAck():
            return {"kind": "claim-ack", "claim": encode_link(message.claim), "seq": message.seq}
        case OfferQuery():
            return {"kind": "offer-query", "boot": message.boot_ms, "n": message.number}
        case OfferAck():
            return {"kind": "offer-ack", "boot": message.boot_ms, "n": message.number, "seq": message.seq}


def _parse_routed_message(fields: Fields) -> RoutedMessage:
    kind = fields.choice("kind", ROUTED_KINDS)
    if kind in ("claim-query", "claim-ack"):
        claim = event_cid_from_link_untrusted(fields.raw("claim"))
        return ClaimQuery(claim) if kind == "claim-query" else ClaimAck(claim, fields.integer("seq", 0, SEQ_MAX))
    offer = fields.integer("boot", 0, MS_MAX), fields.integer("n", 0, SEQ_MAX)
    return OfferQuery(*offer) if kind == "offer-query" else OfferAck(*offer, fields.integer("seq", 0, SEQ_MAX))


def _envelope_to_value(envelope: Envelope) -> Value:
    return {"to": envelope.recipient, **_routed_message_to_value(envelope.message)}


def _parse_envelope(value: object) -> Envelope | None:
    """Return None for an unknown kind, which a later release may have added."""
    fields = Fields(value, "envelope")
    if fields.text("kind", 16) not in ROUTED_KINDS:
        return None
    return Envelope(decode_peer_id_untrusted(fields.raw("to")), _parse_routed_message(fields))


def _announcement_to_value(message: Announcement) -> dict[str, Value]:
    return {
        "kind": "announce",
        "boot": message.boot_ms,
        "n": message.number,
        "name": message.name,
        "labels": list(message.labels),
        "slots": message.slots,
        "leaving": message.leaving,
        "claims": [encode_link(cid) for cid in message.claims],
        "addrs": list(message.addresses),
        "heads": [encode_link(cid) for cid in message.heads],
        "set": message.fingerprint.hex(),
        "events": list(message.events),
        **({"policy": policy_to_value(message.policy)} if message.policy != ALLOW_ALL else {}),
        **({"reached": [_usage_to_value(usage) for usage in message.reached_quotas]} if message.reached_quotas else {}),
        **({"workers": [list(tags) for tags in message.workers]} if message.workers else {}),
        **({"version": message.version} if message.version != 1 else {}),
        **({"company": message.connected_hash.hex()} if message.connected_hash else {}),
        **({"every": message.every_s} if message.every_s else {}),
        **({"machine": machine_to_value(message.machine)} if message.machine else {}),
        **({"draining": True} if message.draining else {}),
        **({"busy": [list(tags) for tags in message.busy_workers]} if message.busy_workers else {}),
        **({"envelopes": list(map(_envelope_to_value, message.envelopes))} if message.envelopes else {}),
        **({"plan": base64.b64encode(message.plan).decode()} if message.plan else {}),
        **({"time": message.time_ms} if message.time_ms else {}),
        **({"begun": list(message.begun)} if message.begun else {}),
    }


def decode_announcement_untrusted(data: bytes) -> Announcement:
    """Decode an announcement that was received over gossipsub. Raise BadMessage if it is malformed."""
    fields = Fields(decode_value_untrusted(data, GOSSIP_BYTES_MAX), "announcement")
    fields.choice("kind", frozenset({"announce"}))
    return _parse_announcement(fields)


def _parse_announcement(fields: Fields) -> Announcement:
    return Announcement(
        boot_ms=fields.integer("boot", 0, MS_MAX),
        number=fields.integer("n", 0, SEQ_MAX),
        name=fields.text("name", 64),
        labels=fields.strings("labels", LABELS_MAX),
        slots=fields.integer("slots", 0, 10_000),
        leaving=fields.flag("leaving"),
        claims=fields.items("claims", ANNOUNCED_CLAIMS_MAX, event_cid_from_link_untrusted),
        addresses=fields.strings("addrs", ADDRESSES_MAX),
        heads=fields.items("heads", ANNOUNCED_HEADS_MAX, event_cid_from_link_untrusted),
        fingerprint=fields.hex("set", 32),
        events=fields.items("events", EVENTS_PER_FRAME_MAX, _parse_event_bytes),
        policy=parse_policy_untrusted(fields.raw("policy")) if fields.has("policy") else ALLOW_ALL,
        reached_quotas=fields.items("reached", ANNOUNCED_QUOTAS_MAX, _parse_usage) if fields.has("reached") else (),
        workers=fields.items("workers", ANNOUNCED_WORKERS_MAX, _parse_tags),
        busy_workers=fields.items("busy", ANNOUNCED_WORKERS_MAX, _parse_tags),
        version=fields.integer("version", 1, SEQ_MAX) if fields.has("version") else 1,
        connected_hash=fields.hex("company", 32) if fields.has("company") else b"",
        every_s=fields.integer("every", 1, ANNOUNCED_INTERVAL_S_MAX) if fields.has("every") else 0,
        draining=fields.has("draining") and fields.flag("draining"),
        machine=parse_machine_untrusted(fields.raw("machine")) if fields.has("machine") else None,
        envelopes=tuple(filter(None, fields.items("envelopes", ANNOUNCED_ENVELOPES_MAX, _parse_envelope))),
        plan=_parse_plan(fields) if fields.has("plan") else b"",
        time_ms=fields.integer("time", 0, MS_MAX) if fields.has("time") else 0,
        begun=fields.items("begun", ANNOUNCED_CLAIMS_MAX, _parse_claim_position),
    )


def _parse_claim_position(value: object) -> int:
    return Fields({"position": value}, "begun").integer("position", 0, ANNOUNCED_CLAIMS_MAX - 1)


def _parse_tags(value: object) -> tuple[str, ...]:
    return Fields({"tags": value}, "workers").strings("tags", LABELS_MAX)


def _usage_to_value(usage: MemberUsage) -> Value:
    return {"member": usage.member, "limit": usage.limit, "used": usage.used, "most": usage.quota}


def _parse_usage(value: object) -> MemberUsage:
    fields = Fields(value, "reached")
    member = decode_peer_id_untrusted(fields.raw("member"))
    return MemberUsage(
        member, fields.text("limit", 16), fields.integer("used", 0, SEQ_MAX), fields.integer("most", 0, SEQ_MAX)
    )


def decode_frame_untrusted(data: bytes) -> Message:
    """Decode a frame. Raise UnknownKind if its kind is unknown, and BadMessage if it is malformed."""
    fields = Fields(decode_value_untrusted(data, FRAME_BYTES_MAX), "frame")
    match fields.text("kind", 16):
        case "events":
            return Events(fields.items("events", EVENTS_PER_FRAME_MAX, _parse_event_bytes))
        case "announce":
            return _parse_announcement(fields)
        case "beat":
            return Heartbeat(
                boot_ms=fields.integer("boot", 0, MS_MAX),
                number=fields.integer("n", 0, SEQ_MAX),
                since=fields.integer("since", 0, SEQ_MAX),
                time_ms=fields.integer("time", 0, MS_MAX),
                load_percent=fields.integer("load", 0, AMOUNT_MAX),
            )
        case "reannounce":
            return AnnouncementRequest()
        case "want":
            return SyncRequest(
                *frontier_from_bytes_untrusted(fields.raw("have")), fields.has("excerpt") and fields.flag("excerpt")
            )
        case "done":
            return SyncDone(*frontier_from_bytes_untrusted(fields.raw("have")), fields.flag("reply"))
        case "peers":
            records = fields.items("records", RECORDS_PER_FRAME_MAX, _parse_record_bytes)
            return PeerRecords(records, None if fields.raw("set") is None else fields.hex("set", 32))
        case "probe":
            return Probe(*_parse_probe_fields(fields))
        case "vouch":
            signature = None if fields.raw("signature") is None else fields.hex("signature", SIGNATURE_BYTES)
            machine = fields.text("machine", MACHINE_CHARS_MAX) if fields.has("machine") else ""
            return ProbeAck(*_parse_probe_fields(fields), signature, machine)
        case "refused":
            return JoinRejected(fields.text("reason", REASON_CHARS_MAX))
        case "drain":
            return DrainCommand(fields.flag("on"), fields.flag("keep"))
        case kind if kind in ROUTED_KINDS:
            return _parse_routed_message(fields)
        case "propose" | "vote" | "renew" | "renewed" as kind:
            return parse_vote_message_untrusted(kind, fields)
        case "forgotten":
            return EventsPruned(fields.items("checkpoints", CHECKPOINTS_PER_FRAME_MAX, _parse_event_bytes))
        case "excerpt":
            return parse_snapshot_untrusted(fields)
        case "all":
            return ClockChunkRequest(fields.integer("after", 0, SEQ_MAX))
        case "part":
            next_position = None if fields.raw("next") is None else fields.integer("next", 0, SEQ_MAX)
            return ClockChunk(fields.items("events", EVENTS_PER_FRAME_MAX, _parse_event_bytes), next_position)
        case "key":
            secret, excluded_hash = fields.hex("secret", GROUP_KEY_BYTES), fields.hex("without", 32)
            return GroupKey(secret, fields.integer("n", 1, SEQ_MAX), fields.integer("made", 0, MS_MAX), excluded_hash)
        case kind:
            raise UnknownKind(f"frame: unknown kind {kind!r}")


def _parse_probe_fields(fields: Fields) -> tuple[PeerId, PeerId, int]:
    about, by = decode_peer_id_untrusted(fields.raw("about")), decode_peer_id_untrusted(fields.raw("by"))
    return about, by, fields.integer("n", 0, SEQ_MAX)


def _parse_event_bytes(value: object) -> bytes:
    if not isinstance(value, bytes) or len(value) > EVENT_BYTES_MAX:
        raise BadMessage("an event is not a byte string, or is too large")
    return value


def _parse_plan(announcement: Fields) -> bytes:
    try:
        return base64.b64decode(announcement.text("plan", INLINE_PLAN_BYTES_MAX // 3 * 4), validate=True)
    except ValueError:
        raise BadMessage("announcement: plan is not Base64") from None


def _parse_record_bytes(value: object) -> bytes:
    try:
        data = bytes.fromhex(value) if isinstance(value, str) else b""
    except ValueError:
        data = b""
    if data.hex() != value or len(data) > RECORD_BYTES_MAX:
        raise BadMessage(f"peers: a record must be at most {RECORD_BYTES_MAX} bytes in lowercase hex")
    return data
