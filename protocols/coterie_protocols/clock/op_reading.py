"""Parsing and validation of received ops and certificates. Malformed input raises only BadMessage."""

from collections.abc import Callable
from dataclasses import replace
from typing import Final, cast

from coterie_protocols.clock.ops import (
    AFTER_MAX,
    ARTIFACTS_MAX,
    ATTEMPT_MAX,
    CACHES_MAX,
    CUT_MAX,
    CUT_PARTS_MAX,
    FILES_MAX,
    KEEP_MAX,
    KEPT_BYTES,
    KEPT_RUNS_MAX,
    LABELS_MAX,
    MISSED,
    MS_MAX,
    NEEDS_MAX,
    NOTES_MAX,
    OUTPUT_CHARS_MAX,
    OUTPUTS_MAX,
    OVERLAPS,
    REASON_CHARS_MAX,
    ROLES,
    RULES_VERSION,
    SCHEDULES_MAX,
    STATUSES,
    TASKS_MAX,
    VOID_MAX,
    Artifact,
    Cache,
    Cancel,
    Certificate,
    Checkpoint,
    Claim,
    CutPart,
    Done,
    Genesis,
    JobReport,
    Join,
    Missed,
    NameHeir,
    Note,
    Op,
    Overlap,
    RecoveryKey,
    Register,
    Release,
    Remove,
    Role,
    Rules,
    RunId,
    SetRoles,
    Status,
    Unknown,
    Unregister,
)
from coterie_protocols.clock.submission_reading import (
    expand_untrusted,
    pair_untrusted,
    run_id_untrusted,
    submit_untrusted,
)
from coterie_protocols.encoding import Cid, blob_cid_from_text_untrusted, event_cid_from_text_untrusted
from coterie_protocols.errors import BadMessage
from coterie_protocols.fields import Fields
from coterie_protocols.identity import PeerId, decode_peer_id_untrusted

_CERTIFICATE_KEYS: Final = frozenset({"coterie", "issuer", "invite", "roles", "labels", "expires", "uses", "signature"})


def certificate_untrusted(value: object) -> Certificate:
    """Parse a certificate without verifying its signature. Raise BadMessage if it is malformed."""
    fields = Fields(value, "certificate")
    fields.exactly(_CERTIFICATE_KEYS)  # the signed message is re-encoded from these keys
    return Certificate(
        coterie=event_cid_from_text_untrusted(fields.raw("coterie")),
        issuer=decode_peer_id_untrusted(fields.raw("issuer")),
        invite=decode_peer_id_untrusted(fields.raw("invite")),
        roles=_roles(fields),
        labels=fields.texts("labels", LABELS_MAX),
        expires_ms=fields.integer("expires", 0, MS_MAX),
        uses=fields.integer("uses", 1, 1_000_000),
        signature=fields.hex("signature", 64),
    )


def _roles(fields: Fields) -> tuple[Role, ...]:
    roles = fields.texts("roles", len(ROLES))
    if not roles or not set(roles) <= ROLES:
        raise BadMessage(f"{fields.what}: unknown role")
    return cast(tuple[Role, ...], roles)


def op_untrusted(value: object) -> Op:
    """Parse an op from a decoded map. Return `Unknown` for an unknown kind. Raise BadMessage if it is malformed."""
    fields = Fields(value, "op")
    kind = fields.text("op", 32)
    parse = _READERS.get(kind)
    if parse is None:
        return Unknown(kind)
    fields.what = kind
    return parse(fields)


def _genesis(fields: Fields) -> Genesis:
    return Genesis(fields.text("name", 64), fields.hex("nonce", 16), fields.text_map("policy", 32, 256))


def _join(fields: Fields) -> Join:
    return Join(
        certificate=certificate_untrusted(fields.raw("certificate")),
        proof=fields.hex("proof", 64),
        name=fields.text("name", 64),
        labels=fields.texts("labels", LABELS_MAX),
        slots=fields.integer("slots", 0, 10_000),
    )


def _rules(fields: Fields) -> Rules:
    return Rules(
        version=fields.integer("version", RULES_VERSION, MS_MAX),
        void=fields.items("void", VOID_MAX, event_cid_from_text_untrusted),
    )


def _remove(fields: Fields) -> Remove:
    seq, last, keep = _place(fields)
    reason = fields.text("reason", REASON_CHARS_MAX) if fields.has("reason") else ""
    return Remove(decode_peer_id_untrusted(fields.raw("member")), seq, last, reason, keep)


def _set_roles(fields: Fields) -> SetRoles:
    seq, last, keep = _place(fields)
    after = fields.items("after", AFTER_MAX, event_cid_from_text_untrusted)
    certificate = None if fields.raw("certificate") is None else certificate_untrusted(fields.raw("certificate"))
    return SetRoles(decode_peer_id_untrusted(fields.raw("member")), _roles(fields), seq, last, after, keep, certificate)


def _place(fields: Fields) -> tuple[int, Cid | None, frozenset[bytes]]:
    """Parse the fields `seq`, `last` and `keep`, which `remove` and `role` ops share."""
    last = fields.raw("last")
    seq = fields.integer("seq", 0, MS_MAX)
    keep = fields.items("keep", KEEP_MAX, lambda value: Fields({"keep": value}, fields.what).hex("keep", KEPT_BYTES))
    return seq, None if last is None else event_cid_from_text_untrusted(last), frozenset(keep)


def _name_heir(fields: Fields) -> NameHeir:
    return NameHeir(decode_peer_id_untrusted(fields.raw("member")))


def _recovery_key(fields: Fields) -> RecoveryKey:
    return RecoveryKey(decode_peer_id_untrusted(fields.raw("invite")))


def _register(fields: Fields) -> Register:
    source = fields.raw("source")
    return Register(
        name=fields.text("name"),
        workflow=blob_cid_from_text_untrusted(fields.raw("workflow")),
        source=None if source is None else blob_cid_from_text_untrusted(source),
        events=fields.texts("events", 64),
        schedules=fields.items("schedules", SCHEDULES_MAX, pair_untrusted),
        missed=cast(Missed, fields.choice("missed", MISSED)),
        overlap=cast(Overlap, fields.choice("overlap", OVERLAPS)),
    )


def _note(fields: Fields) -> Note:
    entries = fields.text_map("texts", NOTES_MAX, 256)
    if any(len(key) > 256 for key in entries):
        raise BadMessage("note: a key is too long")
    return Note(fields.text("topic"), entries)


def _checkpoint(fields: Fields) -> Checkpoint:
    is_inline = not isinstance(fields.raw("cut"), list)
    return Checkpoint(
        cut=_cut(fields) if is_inline else {},
        parts=() if is_inline else fields.items("cut", CUT_PARTS_MAX, _part_name),
        lamport=fields.integer("lamport", 1, MS_MAX),
        time_ms=fields.integer("time", 0, MS_MAX),
        lasting=fields.hex("lasting", 32),
        runs=fields.items("runs", FILES_MAX, numbered_untrusted),
        kept=frozenset(RunId(run) for run in fields.texts("kept", KEPT_RUNS_MAX)),
    )


def _part_name(value: object) -> bytes:
    return Fields({"part": value}, "cut").hex("part", 32)


def _cut_part(fields: Fields) -> CutPart:
    return CutPart(_cut(fields))


def _cut(fields: Fields) -> dict[PeerId, int]:
    horizon = fields.mapping(
        "cut", CUT_MAX, lambda value: Fields({"seq": value}, fields.what).integer("seq", 1, MS_MAX)
    )
    return {decode_peer_id_untrusted(peer): seq for peer, seq in horizon.items()}


def numbered_untrusted(value: object) -> tuple[str, str, int]:
    """Parse a (repository, workflow file, number of runs) triple. Raise BadMessage if it is malformed."""
    items = cast(list[object], value) if isinstance(value, list) else []
    fields = Fields(dict(zip(("repository", "workflow", "runs"), items, strict=False)), "runs")
    return fields.text("repository"), fields.text("workflow"), fields.integer("runs", 0, MS_MAX)


def _unregister(fields: Fields) -> Unregister:
    return Unregister(fields.text("name"))


def _register_shared(fields: Fields) -> Register:
    return replace(_register(fields), shared=True)


def _unregister_shared(fields: Fields) -> Unregister:
    return replace(_unregister(fields), shared=True)


def _claim(fields: Fields) -> Claim:
    supersedes = fields.raw("supersedes")
    return Claim(
        run=run_id_untrusted(fields),
        task=fields.text("task"),
        attempt=fields.integer("attempt", 1, ATTEMPT_MAX),
        supersedes=None if supersedes is None else event_cid_from_text_untrusted(supersedes),
        consumed=fields.mapping("consumed", NEEDS_MAX, event_cid_from_text_untrusted),
    )


def _release(fields: Fields) -> Release:
    return Release(
        run=run_id_untrusted(fields),
        task=fields.text("task"),
        attempt=fields.integer("attempt", 1, ATTEMPT_MAX),
        claim=event_cid_from_text_untrusted(fields.raw("claim")),
        reason=fields.text("reason", REASON_CHARS_MAX),
        stopped=fields.raw("stopped") is True,  # never an error: older peers ignore this field
    )


def _job_report(value: object) -> JobReport:
    fields = Fields(value, "job report")
    return JobReport(
        id=fields.text("id"),
        status=cast(Status, fields.choice("status", STATUSES)),
        started_ms=fields.integer("started", 0, MS_MAX),
        ended_ms=fields.integer("ended", 0, MS_MAX),
    )


def _artifact(value: object) -> Artifact:
    fields = Fields(value, "artifact")
    return Artifact(
        fields.text("name"), blob_cid_from_text_untrusted(fields.raw("blob")), fields.integer("size", 0, MS_MAX)
    )


def _cache(value: object) -> Cache:
    fields = Fields(value, "cache")
    return Cache(
        key=fields.text("key", 512),
        version=fields.text("version", 64),
        scope=fields.text("scope"),
        blob=blob_cid_from_text_untrusted(fields.raw("blob")),
        size_bytes=fields.integer("size", 0, MS_MAX),
    )


def _done(fields: Fields) -> Done:
    log = fields.raw("log")
    return Done(
        run=run_id_untrusted(fields),
        task=fields.text("task"),
        attempt=fields.integer("attempt", 1, ATTEMPT_MAX),
        claim=event_cid_from_text_untrusted(fields.raw("claim")),
        status=cast(Status, fields.choice("status", STATUSES)),
        outputs=fields.text_map("outputs", OUTPUTS_MAX, OUTPUT_CHARS_MAX),
        log=None if log is None else blob_cid_from_text_untrusted(log),
        started_ms=fields.integer("started", 0, MS_MAX),
        ended_ms=fields.integer("ended", 0, MS_MAX),
        reason=fields.text("reason", REASON_CHARS_MAX),
        jobs=fields.items("jobs", TASKS_MAX, _job_report),
        artifacts=fields.items("artifacts", ARTIFACTS_MAX, _artifact),
        caches=fields.items("caches", CACHES_MAX, _cache),
        steps=blob_cid_from_text_untrusted(fields.raw("steps")) if fields.has("steps") else None,
    )


def _cancel(fields: Fields) -> Cancel:
    return Cancel(
        run=run_id_untrusted(fields),
        reason=fields.text("reason", REASON_CHARS_MAX),
        task=fields.text("task") if fields.has("task") else "",
        waiting=fields.has("waiting") and fields.flag("waiting"),
    )


def _or_unknown(parse: Callable[[Fields], Op]) -> Callable[[Fields], Op]:
    """Wrap a parser so that it returns `Unknown` for a malformed op.

    This is required for kinds that the first release does not parse, because all peers must reject the same events.
    """

    def parse_untrusted(fields: Fields) -> Op:
        try:
            return parse(fields)
        except BadMessage:
            return Unknown(fields.what)

    return parse_untrusted


_READERS: Final[dict[str, Callable[[Fields], Op]]] = {
    "genesis": _genesis,
    "join": _join,
    "rules": _or_unknown(_rules),
    "remove": _or_unknown(_remove),
    "role": _or_unknown(_set_roles),
    "heir": _or_unknown(_name_heir),
    "recovery": _or_unknown(_recovery_key),
    "submit": submit_untrusted,
    "expand": expand_untrusted,
    "claim": _claim,
    "release": _release,
    "done": _done,
    "cancel": _cancel,
    "register": _register,
    "unregister": _unregister,
    "register_shared": _or_unknown(_register_shared),
    "unregister_shared": _or_unknown(_unregister_shared),
    "note": _or_unknown(_note),
    "checkpoint": _or_unknown(_checkpoint),
    "cut": _or_unknown(_cut_part),
}
