"""Tests that the vectors match their generator and that the implementation treats them as SPEC.md specifies."""

import hashlib
import json
from base64 import b32encode, b64decode
from contextlib import nullcontext
from random import Random
from typing import Any

import dag_cbor
import pytest
from libp2p.peer.envelope import consume_envelope
from nacl.public import SealedBox
from nacl.secret import SecretBox
from nacl.signing import SigningKey as NaclKey

from coterie_protocols.clock.clock import Clock, EmptyEventReader
from coterie_protocols.clock.event import decode_event_untrusted
from coterie_protocols.clock.genesis_and_join import token_from_text_untrusted
from coterie_protocols.clock.op_encoding import certificate_to_value
from coterie_protocols.clock.ops import Checkpoint
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import BadMessage
from coterie_protocols.identity import SigningKey, decode_peer_id_untrusted, verify_untrusted
from coterie_protocols.membership.invitation import (
    derive_invite_key,
    invitation_from_text_untrusted,
    invitation_to_text,
)
from coterie_protocols.membership.rendezvous import derive_pairwise_alias
from coterie_protocols.sync.message_encoding import decode_frame_untrusted, encode_message
from coterie_protocols.sync.peer_exchange import decode_peer_record_untrusted
from coterie_protocols.sync.requests import decode_request_untrusted, encode_request
from protocols.finality_vectors import FIRST_EVENTS
from protocols.generate_vectors import DIRECTORY, files
from protocols.histories import Observer
from protocols.naive import ReferenceState


def load(name: str) -> Any:
    """Load a vector file."""
    return json.loads((DIRECTORY / f"{name}.json").read_text(encoding="utf-8"))


SIGNATURES, FINALITY, TRANSITIONS = load("signatures"), load("finality"), load("transitions")
EVENTS, MESSAGES, INVITES, DIGESTS, SEALED, RENDEZVOUS, PEER_RECORDS = map(
    load, ("events", "messages", "invites", "digests", "sealed", "rendezvous", "peer_records")
)


@pytest.mark.slow
def test_generator_covers_every_file() -> None:
    assert {path.name for path in DIRECTORY.iterdir()} == set(files())


@pytest.mark.parametrize(("name", "text"), files().items())
def test_files_match_the_generator(name: str, text: str) -> None:
    assert (DIRECTORY / name).read_text(encoding="utf-8") == text


@pytest.mark.parametrize("vector", EVENTS["good"], ids=lambda vector: vector["cid"][-6:])
def test_good_events(vector: dict[str, Any]) -> None:
    data = bytes.fromhex(vector["bytes"])
    event = decode_event_untrusted(data)
    header = event.header
    assert (event.cid, header.author, header.seq) == (vector["cid"], vector["author"], vector["seq"])
    assert (header.prev, list(header.parents), header.lamport) == (vector["prev"], vector["parents"], vector["lamport"])
    assert [type(op).__name__.lower() for op in event.ops] == vector["ops"]
    # Verify again as SPEC.md describes, with an independent codec and signer.
    body = dag_cbor.decode(data)
    assert isinstance(body, dict)
    signature = body.pop("signature")
    signed = dag_cbor.encode(body)
    tail = bytes.fromhex("69 7369676e6174757265 5840")
    seed = bytes.fromhex(EVENTS["seeds"][vector["author"]])
    assert NaclKey(seed).sign(b"coterie/event/1\n" + signed).signature == signature
    assert bytes([signed[0] + 1]) + signed[1:] + tail + signature == data


@pytest.mark.parametrize("data", EVENTS["odd but good"].values(), ids=EVENTS["odd but good"])
def test_odd_events(data: str) -> None:
    decode_event_untrusted(bytes.fromhex(data))


@pytest.mark.parametrize("data", EVENTS["bad"].values(), ids=EVENTS["bad"])
def test_bad_events(data: str) -> None:
    with pytest.raises(BadMessage):
        decode_event_untrusted(bytes.fromhex(data))


@pytest.mark.parametrize("data", EVENTS["not accepted"].values(), ids=EVENTS["not accepted"])
def test_events_that_are_not_accepted(data: str) -> None:
    observer = Observer(Cid(EVENTS["coterie"]))
    observer.receive_all([decode_event_untrusted(bytes.fromhex(good["bytes"])) for good in EVENTS["good"]])
    with pytest.raises(BadMessage):
        observer.receive(decode_event_untrusted(bytes.fromhex(data)))


@pytest.mark.parametrize("vector", SIGNATURES["signatures"], ids=lambda vector: vector["odd"])
def test_signatures(vector: dict[str, Any]) -> None:
    with nullcontext() if vector["valid"] else pytest.raises(BadMessage):
        verify_untrusted(vector["peer"], bytes.fromhex(SIGNATURES["message"]), bytes.fromhex(vector["signature"]))


@pytest.mark.parametrize("peer", SIGNATURES["peer ids to refuse"])
def test_peer_ids_of_small_order(peer: str) -> None:
    with pytest.raises(BadMessage):
        decode_peer_id_untrusted(peer)


def test_messages() -> None:
    for kind, data in MESSAGES["frames"].items():
        raw = bytes.fromhex(data)
        assert encode_message(decode_frame_untrusted(raw)) == raw
        value = dag_cbor.decode(raw)
        assert isinstance(value, dict)
        assert value["kind"] == kind
    for data in MESSAGES["requests"].values():
        raw = bytes.fromhex(data)
        assert encode_request(decode_request_untrusted(raw)) == raw
    for data in MESSAGES["bad frames"].values():
        with pytest.raises(BadMessage):
            decode_frame_untrusted(bytes.fromhex(data))


def test_invites() -> None:
    token = token_from_text_untrusted(INVITES["token"])
    assert certificate_to_value(token.certificate) == INVITES["certificate"]
    genesis = decode_event_untrusted(bytes.fromhex(INVITES["genesis"]))
    clock = Clock(genesis.cid, EmptyEventReader())
    clock.insert(genesis)
    good = decode_event_untrusted(bytes.fromhex(INVITES["good"]))
    assert clock.insert(good) == [good]
    for data in INVITES["bad"].values():
        with pytest.raises(BadMessage):
            clock.insert(decode_event_untrusted(bytes.fromhex(data)))


def test_short_tokens() -> None:
    for vector in INVITES["short tokens"]:
        decoded = invitation_from_text_untrusted(vector["token"])
        assert invitation_to_text(decoded) == vector["token"]
        assert certificate_to_value(decoded.certificate) == vector["certificate"]
        assert derive_invite_key(decoded.secret).seed.hex() == vector["seed"]
        assert {"cid": decoded.entry.cid, "lamport": decoded.entry.lamport} == vector["entry"]
        assert [f"{contact.address}/p2p/{contact.peer}" for contact in decoded.contacts] == vector["addresses"]
        assert decoded.name == vector["name"]


def test_digests() -> None:
    observer = Observer(Cid(DIGESTS["coterie"]))
    for step in DIGESTS["steps"]:
        event = decode_event_untrusted(bytes.fromhex(step["bytes"]))
        assert observer.receive(event) == 1
        assert (observer.clock.fingerprint.hex(), observer.state.digest()) == (step["set"], step["digest"])
    model = ReferenceState(observer.inserted)
    assert model.digest() == DIGESTS["steps"][-1]["digest"]
    assert {peer: sorted(roles) for peer, roles in model.roles.items()} == DIGESTS["members"]
    assert [head.cid for head in observer.clock.heads] == DIGESTS["heads"]
    assert set(model.runs()) == set(DIGESTS["runs"])
    for name, tasks in DIGESTS["runs"].items():
        for task, decoded in tasks.items():
            run = model.run(name)
            phase, attempt, claim, result, _, _ = run.verdict(task)
            assert (phase, attempt, claim, result) == (
                decoded["phase"],
                decoded["attempt"],
                decoded["claim"],
                decoded["result"],
            )
            assert model.fate(name, task) == (decoded["status"], decoded["ready"])


def test_checkpoints() -> None:
    vector = load("checkpoints")
    observer = Observer(Cid(vector["coterie"]))
    events = [decode_event_untrusted(bytes.fromhex(data)) for data in vector["events"]]
    observer.receive_all(events)
    for decoded, heeds in ((vector["before"], False), (vector["after"], True)):
        if heeds:
            observer.state.prune(next(op for op in events[-1].ops if isinstance(op, Checkpoint)))
        state = observer.state
        assert (observer.clock.fingerprint.hex(), state.digest()) == (decoded["set"], decoded["digest"])
        assert {run.id: run.get_status(state.authority) for run in state.runs} == decoded["runs"]
    assert len(vector["after"]["runs"]) < len(vector["before"]["runs"])


@pytest.mark.parametrize("name", FINALITY["histories"])
@pytest.mark.parametrize("order", [1, -1], ids=["forward", "backward"])
def test_finality_histories(name: str, order: int) -> None:
    history = FINALITY["histories"][name]
    observer = Observer(Cid(FINALITY["coterie"]))
    events = [decode_event_untrusted(bytes.fromhex(data)) for data in history["events"]]
    observer.receive_all([decode_event_untrusted(bytes.fromhex(data)) for data in FINALITY["first events"]])
    observer.receive_all(events[::order])
    run, authority = observer.state.run(history["run"]), observer.state.authority
    assert run is not None
    views = {task: run.get_view(task, authority) for task in run.specs}
    grants = {task: grant.position for task in run.specs if (grant := run.get_grant(task, authority))}
    assert {
        "status": run.get_status(authority),
        "final": not run.awaits_seal(authority),
        "tasks": {task: view.status or ("ready" if view.ready else view.state.phase) for task, view in views.items()},
        "fencing tokens": grants,
    } == history["expected"]


@pytest.mark.parametrize("name", TRANSITIONS["histories"])
@pytest.mark.parametrize("seed", range(5))
def test_transition_histories_in_any_order(name: str, seed: int) -> None:
    history, topic, subject = TRANSITIONS["histories"][name], TRANSITIONS["topic"], TRANSITIONS["subject"]
    assert hashlib.sha256(dag_cbor.encode([topic, subject])).hexdigest()[:24] == TRANSITIONS["chain"]
    observer = Observer(Cid(TRANSITIONS["coterie"]))
    events = [decode_event_untrusted(bytes.fromhex(data)) for data in history["events"]]
    observer.receive_all(
        [*events[:FIRST_EVENTS], *Random(seed).sample(events[FIRST_EVENTS:], len(events) - FIRST_EVENTS)]
    )
    state = observer.state
    head = state.chains.get_head(topic, subject, state.authority)
    assert (head.transition.id if head else "") == history["head"]
    assert {id: state.get_confirmation(state.run(id)) for id in history["runs"]} == history["runs"]
    duplicates = {id for id in history["runs"] if state.run(id).invalidation}
    assert duplicates == {id for id, expected in history["runs"].items() if expected == "lost"}


def test_finality_frames_and_vote_signature() -> None:
    values: dict[str, Any] = {}
    for kind, data in FINALITY["frames"].items():
        raw = bytes.fromhex(data)
        assert encode_message(decode_frame_untrusted(raw)) == raw
        values[kind] = dag_cbor.decode(raw)
        assert values[kind]["kind"] == kind
    # Sign again as SPEC.md describes, with an independent codec and signer.
    fields = [values["propose"][name] for name in ("sequence", "position", "epoch", "ballot", "value")]
    message = b"coterie/vote/1\n" + dag_cbor.encode([FINALITY["coterie"], *fields])
    assert message.hex() == FINALITY["vote"]["signed bytes"]
    assert NaclKey(bytes.fromhex(FINALITY["vote"]["seed"])).sign(message).signature.hex() == values["vote"]["signature"]


def test_sealed_secrets_decrypt_as_specified() -> None:
    document = json.loads(SEALED["sealed"])
    for peer, seed in SEALED["seeds"].items():
        private = NaclKey(bytes.fromhex(seed)).to_curve25519_private_key()
        content_key = SealedBox(private).decrypt(b64decode(document["keys"][peer]))
        plain = SecretBox(content_key).decrypt(b64decode(document["box"]))
        assert len(plain) % 1024 == 0
        assert json.loads(plain) == {"by": SEALED["submitter"], "values": SEALED["values"]}


def test_peer_records() -> None:
    lines = ""
    for vector in PEER_RECORDS["records"]:
        envelope, other = consume_envelope(bytes.fromhex(vector["bytes"]), "libp2p-peer-record")
        ours = decode_peer_record_untrusted(bytes.fromhex(vector["bytes"]))
        assert (ours.peer, ours.seq, list(ours.addresses)) == (vector["peer"], vector["seq"], vector["addresses"])
        assert (other.peer_id.to_base58(), other.seq) == (ours.peer, ours.seq)
        assert envelope.public_key.to_bytes() == bytes(NaclKey(bytes.fromhex(vector["seed"])).verify_key)
    for data in PEER_RECORDS["bad"].values():
        with pytest.raises(BadMessage):
            decode_peer_record_untrusted(bytes.fromhex(data))
    for vector in sorted(PEER_RECORDS["records"], key=lambda vector: vector["peer"]):
        lines += f"{vector['peer']} {vector['seq']}\n"
    greeting = dag_cbor.decode(bytes.fromhex(PEER_RECORDS["greeting"]["frame"]))
    assert isinstance(greeting, dict)
    assert greeting["set"] == hashlib.sha256(lines.encode()).hexdigest()


def test_rendezvous() -> None:
    coterie, proof = RENDEZVOUS["coterie"], RENDEZVOUS["proof"]

    def digest(*lines: str) -> bytes:
        return hashlib.sha256("\n".join(lines).encode()).digest()

    def base32(data: bytes) -> str:
        return b32encode(data).decode().rstrip("=").lower()

    for epoch, cid in RENDEZVOUS["keys"].items():
        assert cid == "b" + base32(b"\x01\x55\x12\x20" + digest("coterie/rendezvous/1", coterie, epoch))
    for peer, name in RENDEZVOUS["local names"].items():
        assert name == base32(digest("coterie/local-name/1", coterie, "20000", peer))
    assert proof["bytes"] == digest("coterie/proof/1", coterie, proof["speaker"], proof["listener"]).hex()
    group = RENDEZVOUS["group key"]
    assert group["alias"] == digest("coterie/alias/1", coterie, group["secret"]).hex()
    assert group["without"] == digest(*sorted(group["former"])).hex()
    ranked = RENDEZVOUS["nearest first"]
    place = int.from_bytes(digest(proof["speaker"]), "big")
    assert ranked == sorted(ranked, key=lambda peer: (int.from_bytes(digest(peer), "big") - place) % 2**256)
    one, other = (SigningKey(bytes.fromhex(seed)) for seed in RENDEZVOUS["pair"]["seeds"])
    assert (
        derive_pairwise_alias(one, other.peer_id)
        == derive_pairwise_alias(other, one.peer_id)
        == RENDEZVOUS["pair"]["alias"]
    )
