"""Parsing and validation of received ops and certificates. Malformed input raises only BadMessage."""

from collections.abc import Callable
from dataclasses import replace
from typing import Final, cast

from coterie_protocols.clock.decision_encoding import (
    parse_decision_untrusted,
    parse_discard_untrusted,
    parse_set_voters_untrusted,
)
from coterie_protocols.clock.ops import (
    ARTIFACTS_MAX,
    ATTEMPT_MAX,
    CACHE_VERSION_CHARS_MAX,
    CACHES_MAX,
    ENTRY_PREFIX_BYTES,
    HORIZON_AUTHORS_MAX,
    HORIZON_PARTS_MAX,
    INVALIDATED_ENTRIES_MAX,
    KEYED_ROLES,
    LABELS_MAX,
    MISSED_RUN_POLICIES,
    MS_MAX,
    NEEDS_MAX,
    NOTES_MAX,
    OUTPUT_CHARS_MAX,
    OUTPUTS_MAX,
    OVERLAP_POLICIES,
    REASON_CHARS_MAX,
    RETAINED_ENTRIES_MAX,
    RETAINED_RUNS_MAX,
    ROLES,
    RULES_V2,
    RUN_COUNTS_MAX,
    SCHEDULES_MAX,
    STATUSES,
    SUPERSEDED_ROLE_OPS_MAX,
    TASKS_MAX,
    Cache,
    Cancel,
    Certificate,
    Checkpoint,
    Claim,
    Done,
    Genesis,
    HorizonPart,
    JobReport,
    Join,
    MissedRunPolicy,
    Note,
    Op,
    OverlapPolicy,
    RecoveryKey,
    Register,
    Release,
    Remove,
    Role,
    Rules,
    RunId,
    Saved,
    SetRoles,
    SetSuccessor,
    Status,
    Unknown,
    Unregister,
)
from coterie_protocols.clock.people import parse_person_untrusted
from coterie_protocols.clock.placement_encoding import parse_placement_untrusted
from coterie_protocols.clock.reuse import parse_reuse_untrusted
from coterie_protocols.clock.submission_decoding import (
    parse_artifact_untrusted,
    parse_expand_untrusted,
    parse_pair_untrusted,
    parse_run_id_untrusted,
    parse_submit_untrusted,
)
from coterie_protocols.clock.transitions import Observe, parse_transitions_untrusted
from coterie_protocols.encoding import Cid, blob_cid_from_text_untrusted, event_cid_from_text_untrusted
from coterie_protocols.errors import BadMessage
from coterie_protocols.fields import Fields
from coterie_protocols.identity import PeerId, decode_peer_id_untrusted

_CERTIFICATE_KEYS: Final = frozenset({"coterie", "issuer", "invite", "roles", "labels", "expires", "uses", "signature"})


def parse_certificate_untrusted(value: object) -> Certificate:
    """Parse a certificate without verifying its signature. Raise BadMessage if it is malformed."""
    fields = Fields(value, "certificate")
    fields.require_keys(_CERTIFICATE_KEYS)  # the signed message is re-encoded from these keys
    return Certificate(
        coterie=event_cid_from_text_untrusted(fields.raw("coterie")),
        issuer=decode_peer_id_untrusted(fields.raw("issuer")),
        invite=decode_peer_id_untrusted(fields.raw("invite")),
        roles=_parse_roles(fields),
        labels=fields.strings("labels", LABELS_MAX),
        expires_ms=fields.integer("expires", 0, MS_MAX),
        uses=fields.integer("uses", 1, 1_000_000),
        signature=fields.hex("signature", 64),
    )


def _parse_roles(fields: Fields) -> tuple[Role, ...]:
    roles = fields.strings("roles", len(ROLES))
    if not roles or not set(roles) <= ROLES:
        raise BadMessage(f"{fields.context}: unknown role")
    return cast(tuple[Role, ...], roles)


def parse_op_untrusted(value: object) -> Op:
    """Parse an op from a decoded map. Return `Unknown` for an unknown kind. Raise BadMessage if it is malformed."""
    fields = Fields(value, "op")
    kind = fields.text("op", 32)
    parse = _PARSERS.get(kind)
    if parse is None:
        return Unknown(kind)
    fields.context = kind
    return parse(fields)


def _parse_genesis(fields: Fields) -> Genesis:
    return Genesis(
        fields.text("name", 64),
        fields.hex("nonce", 16),
        fields.string_map("policy", 32, 256),
        fields.lenient_integer("version", 1, MS_MAX),
    )


def _parse_join(fields: Fields) -> Join:
    return Join(
        certificate=parse_certificate_untrusted(fields.raw("certificate")),
        proof=fields.hex("proof", 64),
        name=fields.text("name", 64),
        labels=fields.strings("labels", LABELS_MAX),
        slots=fields.integer("slots", 0, 10_000),
        version=fields.lenient_integer("version", 1, MS_MAX),
    )


def _parse_rules(fields: Fields) -> Rules:
    return Rules(
        version=fields.integer("version", RULES_V2, MS_MAX),
        invalidated_entries=fields.items("void", INVALIDATED_ENTRIES_MAX, event_cid_from_text_untrusted),
    )


def _parse_remove(fields: Fields) -> Remove:
    seq, last, keep = _parse_log_position(fields)
    reason = fields.text("reason", REASON_CHARS_MAX) if fields.has("reason") else ""
    return Remove(
        decode_peer_id_untrusted(fields.raw("member")), seq, last, reason, keep, fields.raw("retroactive") is True
    )


def _parse_set_roles(fields: Fields) -> SetRoles:
    seq, last, keep = _parse_log_position(fields)
    after = fields.items("after", SUPERSEDED_ROLE_OPS_MAX, event_cid_from_text_untrusted)
    certificate = None if fields.raw("certificate") is None else parse_certificate_untrusted(fields.raw("certificate"))
    roles = _parse_roles(fields)
    if keyed := [role for role in KEYED_ROLES if fields.raw(role) is True]:
        roles = tuple(sorted((*roles, *keyed)))
    return SetRoles(decode_peer_id_untrusted(fields.raw("member")), roles, seq, last, after, keep, certificate)


def _parse_log_position(fields: Fields) -> tuple[int, Cid | None, frozenset[bytes]]:
    """Parse the fields `seq`, `last` and `keep`, which `remove` and `role` ops share."""
    last = fields.raw("last")
    seq = fields.integer("seq", 0, MS_MAX)
    keep = fields.items(
        "keep",
        RETAINED_ENTRIES_MAX,
        lambda value: Fields({"keep": value}, fields.context).hex("keep", ENTRY_PREFIX_BYTES),
    )
    return seq, None if last is None else event_cid_from_text_untrusted(last), frozenset(keep)


def _parse_successor(fields: Fields) -> SetSuccessor:
    return SetSuccessor(decode_peer_id_untrusted(fields.raw("member")))


def _parse_recovery_key(fields: Fields) -> RecoveryKey:
    return RecoveryKey(decode_peer_id_untrusted(fields.raw("invite")))


def _parse_register(fields: Fields) -> Register:
    source = fields.raw("source")
    return Register(
        name=fields.text("name"),
        workflow=blob_cid_from_text_untrusted(fields.raw("workflow")),
        source=None if source is None else blob_cid_from_text_untrusted(source),
        events=fields.strings("events", 64),
        schedules=fields.items("schedules", SCHEDULES_MAX, parse_pair_untrusted),
        missed=cast(MissedRunPolicy, fields.choice("missed", MISSED_RUN_POLICIES)),
        overlap=cast(OverlapPolicy, fields.choice("overlap", OVERLAP_POLICIES)),
    )


def _parse_note(fields: Fields) -> Note:
    entries = fields.string_map("texts", NOTES_MAX, 256)
    if any(len(key) > 256 for key in entries):
        raise BadMessage("note: a key is too long")
    return Note(fields.text("topic"), entries)


def _parse_checkpoint(fields: Fields) -> Checkpoint:
    is_inline = not isinstance(fields.raw("cut"), list)
    return Checkpoint(
        horizon=_parse_horizon(fields) if is_inline else {},
        parts=() if is_inline else fields.items("cut", HORIZON_PARTS_MAX, _parse_part_hash),
        lamport=fields.integer("lamport", 1, MS_MAX),
        time_ms=fields.integer("time", 0, MS_MAX),
        permanent_fingerprint=fields.hex("lasting", 32),
        run_counts=fields.items("runs", RUN_COUNTS_MAX, parse_run_count_untrusted),
        retained_runs=frozenset(RunId(run) for run in fields.strings("kept", RETAINED_RUNS_MAX)),
    )


def _parse_part_hash(value: object) -> bytes:
    return Fields({"part": value}, "cut").hex("part", 32)


def _parse_horizon_part(fields: Fields) -> HorizonPart:
    return HorizonPart(_parse_horizon(fields))


def _parse_horizon(fields: Fields) -> dict[PeerId, int]:
    horizon = fields.mapping(
        "cut", HORIZON_AUTHORS_MAX, lambda value: Fields({"seq": value}, fields.context).integer("seq", 1, MS_MAX)
    )
    return {decode_peer_id_untrusted(peer): seq for peer, seq in horizon.items()}


def parse_run_count_untrusted(value: object) -> tuple[str, str, int]:
    """Parse a (repository, workflow file, number of runs) triple. Raise BadMessage if it is malformed."""
    items = cast(list[object], value) if isinstance(value, list) else []
    fields = Fields(dict(zip(("repository", "workflow", "runs"), items, strict=False)), "runs")
    return fields.text("repository"), fields.text("workflow"), fields.integer("runs", 0, MS_MAX)


def _parse_unregister(fields: Fields) -> Unregister:
    return Unregister(fields.text("name"))


def _parse_register_shared(fields: Fields) -> Register:
    return replace(_parse_register(fields), shared=True, listening_since_ms=fields.lenient_integer("since", 0, MS_MAX))


def _parse_unregister_shared(fields: Fields) -> Unregister:
    return replace(_parse_unregister(fields), shared=True)


def _parse_claim(fields: Fields) -> Claim:
    supersedes = fields.raw("supersedes")
    return Claim(
        run=parse_run_id_untrusted(fields),
        task=fields.text("task"),
        attempt=fields.integer("attempt", 1, ATTEMPT_MAX),
        supersedes=None if supersedes is None else event_cid_from_text_untrusted(supersedes),
        consumed=fields.mapping("consumed", NEEDS_MAX, event_cid_from_text_untrusted),
        placement=parse_placement_untrusted(fields.raw("placed")),
    )


def _parse_release(fields: Fields) -> Release:
    return Release(
        run=parse_run_id_untrusted(fields),
        task=fields.text("task"),
        attempt=fields.integer("attempt", 1, ATTEMPT_MAX),
        claim=event_cid_from_text_untrusted(fields.raw("claim")),
        reason=fields.text("reason", REASON_CHARS_MAX),
        stopped=fields.raw("stopped") is True,  # never an error: older peers ignore this field
        unstarted=fields.raw("unstarted") is True,
        unfit=fields.raw("unfit") is True,
    )


def _parse_job_report(value: object) -> JobReport:
    fields = Fields(value, "job report")
    return JobReport(
        id=fields.text("id"),
        status=cast(Status, fields.choice("status", STATUSES)),
        started_ms=fields.integer("started", 0, MS_MAX),
        ended_ms=fields.integer("ended", 0, MS_MAX),
        # Never an error: older peers ignore these fields.
        reason=reason[:REASON_CHARS_MAX] if isinstance(reason := fields.raw("reason"), str) else "",
        tolerated=fields.raw("tolerated") is True,
        environment=name[:REASON_CHARS_MAX] if isinstance(name := fields.raw("environment"), str) else "",
    )


def _parse_cache(value: object) -> Cache:
    fields = Fields(value, "cache")
    return Cache(
        key=fields.text("key", 512),
        version=fields.text("version", CACHE_VERSION_CHARS_MAX),
        scope=fields.text("scope"),
        blob=blob_cid_from_text_untrusted(fields.raw("blob")),
        size_bytes=fields.integer("size", 0, MS_MAX),
    )


def _parse_saved(fields: Fields) -> Saved:
    return Saved(
        run=parse_run_id_untrusted(fields),
        task=fields.text("task"),
        claim=event_cid_from_text_untrusted(fields.raw("claim")),
        caches=fields.items("caches", CACHES_MAX, _parse_cache),
        has_state=fields.flag("state"),
        deleted=fields.items("deleted", CACHES_MAX, _parse_cache) if fields.has("deleted") else (),
        artifacts=fields.items("artifacts", ARTIFACTS_MAX, parse_artifact_untrusted) if fields.has("artifacts") else (),
    )


def _parse_done(fields: Fields) -> Done:
    log = fields.raw("log")
    return Done(
        run=parse_run_id_untrusted(fields),
        task=fields.text("task"),
        attempt=fields.integer("attempt", 1, ATTEMPT_MAX),
        claim=event_cid_from_text_untrusted(fields.raw("claim")),
        status=cast(Status, fields.choice("status", STATUSES)),
        outputs=fields.string_map("outputs", OUTPUTS_MAX, OUTPUT_CHARS_MAX),
        log=None if log is None else blob_cid_from_text_untrusted(log),
        started_ms=fields.integer("started", 0, MS_MAX),
        ended_ms=fields.integer("ended", 0, MS_MAX),
        reason=fields.text("reason", REASON_CHARS_MAX),
        jobs=fields.items("jobs", TASKS_MAX, _parse_job_report),
        artifacts=fields.items("artifacts", ARTIFACTS_MAX, parse_artifact_untrusted),
        caches=fields.items("caches", CACHES_MAX, _parse_cache),
        steps=blob_cid_from_text_untrusted(fields.raw("steps")) if fields.has("steps") else None,
        inputs=inputs if isinstance(inputs := fields.raw("inputs"), str) else "",
        without_needs=fields.raw("without_needs") is True,
        after_cancel=fields.raw("after_cancel") is True,
        reuse=parse_reuse_untrusted(fields.raw("reuse")),
        person=parse_person_untrusted(fields),
    )


def _parse_cancel(fields: Fields) -> Cancel:
    return Cancel(
        run=parse_run_id_untrusted(fields),
        reason=fields.text("reason", REASON_CHARS_MAX),
        task=fields.text("task") if fields.has("task") else "",
        waiting=fields.has("waiting") and fields.flag("waiting"),
        force=fields.raw("force") is True,
        person=parse_person_untrusted(fields),
    )


def _make_lenient(parse: Callable[[Fields], Op]) -> Callable[[Fields], Op]:
    """Wrap a parser so that it returns `Unknown` for a malformed op.

    This is required for kinds that the first release does not parse, because all peers must reject the same events.
    """

    def parse_untrusted(fields: Fields) -> Op:
        try:
            return parse(fields)
        except BadMessage:
            return Unknown(fields.context)

    return parse_untrusted


_PARSERS: Final[dict[str, Callable[[Fields], Op]]] = {
    "genesis": _parse_genesis,
    "join": _parse_join,
    "rules": _make_lenient(_parse_rules),
    "remove": _make_lenient(_parse_remove),
    "role": _make_lenient(_parse_set_roles),
    "heir": _make_lenient(_parse_successor),
    "recovery": _make_lenient(_parse_recovery_key),
    "submit": parse_submit_untrusted,
    "expand": parse_expand_untrusted,
    "claim": _parse_claim,
    "release": _parse_release,
    "saved": _make_lenient(_parse_saved),
    "done": _parse_done,
    "cancel": _parse_cancel,
    "register": _parse_register,
    "unregister": _parse_unregister,
    "register_shared": _make_lenient(_parse_register_shared),
    "unregister_shared": _make_lenient(_parse_unregister_shared),
    "note": _make_lenient(_parse_note),
    "checkpoint": _make_lenient(_parse_checkpoint),
    "cut": _make_lenient(_parse_horizon_part),
    "decision": _make_lenient(parse_decision_untrusted),
    "voters": _make_lenient(parse_set_voters_untrusted),
    "discard": _make_lenient(parse_discard_untrusted),
    "observe": _make_lenient(lambda fields: Observe(parse_transitions_untrusted(fields))),
}
