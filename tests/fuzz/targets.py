"""Fuzz targets for every decoder of peer input. Each must return a value or raise BadMessage."""

import json
from collections.abc import Callable
from hashlib import sha256
from pathlib import Path

from base58 import b58decode, b58encode

import coterie_protocols
from coterie_protocols.clock.clock import Clock, EmptyEventReader
from coterie_protocols.clock.event import decode_event_untrusted
from coterie_protocols.clock.genesis_and_join import TOKEN_PREFIX, token_from_text_untrusted, token_to_text
from coterie_protocols.clock.op_decoding import parse_op_untrusted
from coterie_protocols.clock.op_encoding import op_to_value
from coterie_protocols.clock.ops import Unknown
from coterie_protocols.encoding import Cid, blob_cid_from_digest, decode_value_untrusted, encode
from coterie_protocols.errors import BadMessage, NotARecipient
from coterie_protocols.formats.chunk_list import Chunk, decode_chunk_list_untrusted, encode_chunk_list
from coterie_protocols.identity import SigningKey
from coterie_protocols.membership.invitation import (
    INVITATION_PREFIX,
    extract_token_untrusted,
    invitation_from_text_untrusted,
    invitation_to_text,
)
from coterie_protocols.scheduling.tasks.step_records import (
    Annotation,
    JobSteps,
    StepRecord,
    decode_steps_untrusted,
    encode_steps,
)
from coterie_protocols.sync.message_encoding import (
    decode_announcement_untrusted,
    decode_frame_untrusted,
    encode_message,
)
from coterie_protocols.sync.requests import (
    AwaitRequest,
    BlobRequest,
    ChunkListRequest,
    RangesRequest,
    decode_request_untrusted,
    encode_request,
)
from coterie_protocols.workflow.blobs.registration import (
    RegisteredWorkflow,
    decode_registration_untrusted,
    encode_registration,
)
from coterie_protocols.workflow.secrets.sealed_secrets import RANDOM_BYTES, open_sealed_untrusted, seal

VECTORS = Path(coterie_protocols.__file__).parent / "vectors"
SIGNER = SigningKey(bytes(32))
TAIL = b"\x69signature\x58\x40"
BYTES_MAX = 1 << 20


def value(data: bytes) -> None:
    """Check that a decoded value has exactly one encoding."""
    assert encode(decode_value_untrusted(data, BYTES_MAX)) == data


def op(data: bytes) -> None:
    """Check that a decoded op round-trips."""
    decoded = parse_op_untrusted(decode_value_untrusted(data, BYTES_MAX))
    if not isinstance(decoded, Unknown):
        assert parse_op_untrusted(decode_value_untrusted(encode(op_to_value(decoded)), BYTES_MAX)) == decoded


def event(data: bytes) -> None:
    """Decode an event without verifying its signature, and insert it into a clock."""
    decoded = decode_event_untrusted(data, verify=False)
    assert decoded.data == data
    Clock(decoded.header.coterie or decoded.cid, EmptyEventReader()).insert(decoded)


def verified_event(data: bytes) -> None:
    """Decode an event and verify its signature."""
    assert decode_event_untrusted(data).data == data


def body(data: bytes) -> None:
    """Decode an event body with a well-formed dummy signature appended."""
    if data:
        event(bytes(((data[0] + 1) % 256,)) + data[1:] + TAIL + bytes(64))


def frame(data: bytes) -> None:
    """Check that a decoded frame round-trips."""
    decoded = decode_frame_untrusted(data)
    assert decode_frame_untrusted(encode_message(decoded)) == decoded


def announcement(data: bytes) -> None:
    """Check that a decoded announcement round-trips."""
    decoded = decode_announcement_untrusted(data)
    assert decode_announcement_untrusted(encode_message(decoded)) == decoded


def request(data: bytes) -> None:
    """Check that a decoded request round-trips."""
    decoded = decode_request_untrusted(data)
    assert decode_request_untrusted(encode_request(decoded)) == decoded


def chunk_list(data: bytes) -> None:
    """Check that a decoded chunk list round-trips."""
    assert encode_chunk_list(decode_chunk_list_untrusted(data)) == data


def token(data: bytes) -> None:
    """Check that a decoded text token round-trips."""
    decoded = token_from_text_untrusted(TOKEN_PREFIX + data.decode("latin-1"))
    assert token_from_text_untrusted(token_to_text(decoded)) == decoded


def short_token(data: bytes) -> None:
    """Check that a short token with a valid checksum round-trips."""
    decoded = invitation_from_text_untrusted(INVITATION_PREFIX + b58encode(data + sha256(data).digest()[:4]).decode())
    assert invitation_from_text_untrusted(invitation_to_text(decoded)) == decoded


def pasted(data: bytes) -> None:
    """Extract a token from surrounding text."""
    extract_token_untrusted(data.decode("latin-1"))


def steps(data: bytes) -> None:
    """Check that decoded step records round-trip."""
    decoded = decode_steps_untrusted(data)
    assert decode_steps_untrusted(encode_steps(decoded)) == decoded


def sealed(data: bytes) -> None:
    """Open sealed secrets, ignoring those for other recipients."""
    try:
        open_sealed_untrusted(data.decode("latin-1"), SIGNER.peer_id, SIGNER)
    except NotARecipient:
        return


def registration(data: bytes) -> None:
    """Check that a decoded workflow registration round-trips."""
    decoded = decode_registration_untrusted(data)
    assert decode_registration_untrusted(encode_registration(decoded)) == decoded


TARGETS: tuple[Callable[[bytes], None], ...] = (
    value, op, event, verified_event, body, frame, announcement, request, token, short_token, pasted, steps, sealed,
    registration, chunk_list,
)  # fmt: skip


def try_all(data: bytes) -> None:
    """Run every target, ignoring BadMessage."""
    for target in TARGETS:
        try:
            target(data)
        except BadMessage:
            continue


def corpus() -> list[bytes]:
    """Return valid and invalid seed inputs, mostly from the test vectors."""

    def load(name: str) -> dict[str, dict[str, str]]:
        loaded: dict[str, dict[str, str]] = json.loads((VECTORS / f"{name}.json").read_text(encoding="utf-8"))
        return loaded

    events, messages, invites = load("events"), load("messages"), load("invites")
    texts = [
        *(item["bytes"] for item in events["good"]),
        *events["bad"].values(),
        *(text for kind in ("frames", "requests", "bad frames") for text in messages[kind].values()),
        *invites["bad"].values(),
    ]
    seeds = [bytes.fromhex(text) for text in texts]
    bodies = [bytes(((item[0] - 1) % 256,)) + item[1 : -64 - len(TAIL)] for item in seeds if item[:1] == b"\xaa"]
    whole_token = str(invites["token"])
    short = [b58decode(str(item["token"]).removeprefix(INVITATION_PREFIX))[:-4] for item in invites["short tokens"]]
    step = StepRecord(1, "a", "success", "failure", 1, 2, "why", (Annotation("error", "x", line=1),), "# s")
    record = encode_steps([JobSteps("job", (step,))])
    secrets = seal({"": {"A": "b"}}, SIGNER.peer_id, [SIGNER.peer_id], bytes(RANDOM_BYTES)).encode()
    registered = encode_registration(RegisteredWorkflow("a.yml", "on: push", variables={"": {"A": "b"}}))
    pasted = f"coterie join {whole_token}".encode()
    blob = blob_cid_from_digest(bytes(32))
    requests = (
        BlobRequest(blob, 1, 2),
        ChunkListRequest(blob),
        AwaitRequest(blob),
        RangesRequest(blob, ((0, 1), (300, 70_000))),
    )
    return [
        *seeds,
        *map(encode_request, requests),
        encode_chunk_list([Chunk(bytes(32), 0, 9), Chunk(bytes(range(32)), 9, 5000)]),
        *bodies,
        *short,
        pasted,
        whole_token.removeprefix(TOKEN_PREFIX).encode(),
        record,
        secrets,
        registered,
    ]


def read_vector_coterie_id() -> Cid:
    """Return the ID of the coterie in the test vectors."""
    return Cid(json.loads((VECTORS / "events.json").read_text(encoding="utf-8"))["coterie"])
