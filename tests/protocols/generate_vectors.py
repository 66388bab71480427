"""Generate all test vectors for SPEC.md. `test_vectors.py` checks them.

Run `python tests/protocols/generate_vectors.py` to regenerate the files.
"""

import json
import sys
from dataclasses import replace
from pathlib import Path
from random import Random

if __name__ == "__main__":  # when run as a script, sibling modules are imported through the parent directory
    sys.path.insert(0, str(Path(__file__).parents[1]))

import coterie_protocols
from coterie_protocols.clock.event import Event, shorten_frontier
from coterie_protocols.clock.genesis_and_join import LongToken, issue_certificate, token_to_text
from coterie_protocols.clock.op_encoding import certificate_to_value
from coterie_protocols.clock.ops import Cancel, ConcurrencyGroup, RunId, TaskSpec, TriggerKey, Unregister
from coterie_protocols.clock.partial_snapshot import PartialSnapshot
from coterie_protocols.effects import Send
from coterie_protocols.encoding import Value, blob_cid_from_digest, encode
from coterie_protocols.formats.unixfs import LEAF_BYTES, LINKS_MAX, UnixfsHasher, compute_file_cid
from coterie_protocols.membership.group_key import derive_alias, hash_former_members
from coterie_protocols.membership.invitation import (
    SECRET_BYTES,
    Invitation,
    IssuerEntry,
    MemberContact,
    derive_invite_key,
    invitation_to_text,
)
from coterie_protocols.membership.rendezvous import (
    EPOCH_MS,
    compute_alias_proof,
    derive_local_name,
    derive_pairwise_alias,
    derive_rendezvous_key,
    find_nearest_members,
    get_active_epochs,
)
from coterie_protocols.presence.presence import Presence, SuspicionTracker
from coterie_protocols.replica.prober import Prober
from coterie_protocols.sync.message_encoding import encode_message
from coterie_protocols.sync.messages import (
    Announcement,
    ClaimAck,
    ClaimQuery,
    ClockChunk,
    ClockChunkRequest,
    DrainCommand,
    Envelope,
    Events,
    EventsPruned,
    GroupKey,
    JoinRejected,
    OfferAck,
    OfferQuery,
    PeerRecords,
    Probe,
    SyncDone,
    SyncRequest,
)
from coterie_protocols.sync.peer_exchange import PeerExchange, sign_peer_record
from coterie_protocols.sync.requests import BlobRequest, LogRequest, encode_request
from coterie_protocols.workflow.secrets.sealed_secrets import RANDOM_BYTES, seal
from protocols.assignment_vectors import vectors as assignment_vectors
from protocols.builders import (
    EventBuilder,
    cancel,
    claim,
    done,
    expand,
    key,
    raw_body,
    register,
    release,
    run_of,
    spec,
    submit,
    write_unknown,
)
from protocols.builders import (
    seal as seal_event,
)
from protocols.checkpoint_vectors import vectors as checkpoint_vectors
from protocols.finality_vectors import build_finality_vectors
from protocols.histories import Observer
from protocols.member_vectors import build_member_vectors
from protocols.odd_events import generate_bad_op_events, generate_rejected_events, generate_unusual_valid_events
from protocols.odd_signatures import peers_of_small_order, signatures
from protocols.reason_vectors import build_reason_vectors
from protocols.removal_vectors import build_removal_vectors
from protocols.right_vectors import build_permission_vectors
from protocols.submission_vector import submission_vector
from protocols.transition_vectors import build_transition_vectors

BYTE_CYCLE = 251
DIRECTORY = Path(coterie_protocols.__file__).parent / "vectors"
Json = dict[str, object]


def build_history() -> EventBuilder:
    """Build a history that exercises each feature once."""
    pen = EventBuilder(rules=False, version=1)
    pen.join(2, labels=("gpu",), slots=4)
    pen.join(3, "work")
    pen.join(4, "observe")
    shared = pen.certificate(900, ("submit",), uses=1)
    late = pen.join_with(6, shared, 900, parents=[pen.write(1), pen.genesis])
    pen.join_with(5, shared, 900)  # has an earlier Lamport time, so it displaces the other peer
    invalid_submission = pen.write(6, submit(), parents=[late, pen.genesis])
    matrix = TaskSpec("test (1)", "test", ("build",), ("gpu",), fail_fast=True, max_parallel=1)
    op = submit(spec("build"), matrix, spec("after", "test", conditional=True), retries=1)
    submission = pen.write(2, op)
    run = run_of(submission)
    competing_claims = [pen.write(author, claim(run, "build"), parents=[submission]) for author in (1, 2, 3)]
    pen.write(4, claim(run, "build"), cancel(run))  # invalid, because the author is an observer
    pen.write(3, release(run, competing_claims[2], task="build"))
    second_claim = pen.write(1, claim(run, "build", 2, competing_claims[2]))
    pen.write(2, done(run, competing_claims[1], "failure", task="build"))
    pen.write(
        1, replace(done(run, second_claim, task="build", attempt=2), steps=compute_file_cid(bytes(LEAF_BYTES + 1)))
    )
    write_unknown(pen, 1, [{"op": "later", "what": [1, 2.5, None, "é"]}])
    entry = pen.entries[4]
    pen.write(4, prev=entry, parents=[entry], time_ms=5)  # a fork
    pen.write(2, cancel(run_of(invalid_submission)))
    _deferred(pen)
    _groups(pen)
    pen.write(1, register("nightly", ("0 5 * * *", "UTC")), register("weekly"))
    pen.write(2, Unregister("weekly"))
    _write_edge_cases(pen)
    return pen


def _deferred(pen: EventBuilder) -> None:
    """Write two runs with the same trigger key, and expand the deferred job of the valid one."""
    op = submit(spec("test", deferred=True), spec("after", "test"), occasion=TriggerKey("nightly", "0 5 * * */1"))
    first, _ = pen.write(1, op), pen.write(2, op)
    run = run_of(first)
    claim_event = pen.write(1, claim(run, "test"))
    combinations = [spec(f"test ({number})", job="test", fail_fast=True) for number in (1, 2)]
    pen.write(1, expand(run, claim_event, *combinations, task="test"), done(run, claim_event, task="test"))
    pen.write(2, claim(run, "test (1)"))


def _write_edge_cases(pen: EventBuilder) -> None:
    """Write edge cases that another implementation might interpret differently."""
    pen.write(4, submit(occasion=TriggerKey("nightly", "0 5 * * */1")))  # invalid, so it supersedes no other run
    first = submit(spec("a"), spec("b", "a"), spec("c", deferred=True), spec("d", "c"))
    run = run_of(pen.write(1, first))
    held = pen.write(1, claim(run, "a"))
    pen.write(1, Cancel(run, "not all", waiting=True), Cancel(run, "the holder of a may clean up", "a"))
    pen.write(3, release(run, held, task="a"), Cancel(run, "may not", "b", waiting=True), Cancel(run, "nor this"))
    claim_event = pen.write(2, claim(run, "c"))
    # The matrix task reuses the ID of its placeholder.
    pen.write(2, done(run, claim_event, task="c"), expand(run, claim_event, spec("c"), task="c"))
    for name in ("\ufb00", "\U0001f600"):  # sorted by code point, which differs from the UTF-16 order
        pen.write(2, register(name), claim(RunId(name), name))


def _groups(pen: EventBuilder) -> None:
    """Write runs and a task in one concurrency group: one running, one queued and one superseded."""
    group = ConcurrencyGroup("deploy", pending_max=2)
    pen.write(1, submit(spec("test"), spec("deploy", "test", group=group)))
    waiting = pen.write(2, submit(group=group))
    run = run_of(pen.write(2, submit(group=ConcurrencyGroup("deploy", cancel_in_progress=True))))
    pen.write(2, Cancel(run_of(waiting), "newer", waiting=True), Cancel(run, "not this task", "t"))


def describe_event(event: Event) -> Json:
    """Return the fields of an event as JSON."""
    header = event.header
    return {
        "bytes": event.data.hex(),
        "cid": event.cid,
        "author": header.author,
        "seq": header.seq,
        "prev": header.prev,
        "parents": list(header.parents),
        "lamport": header.lamport,
        "ops": [type(op).__name__.lower() for op in event.ops],
    }


def events() -> Json:
    """Build the vectors of valid events, and of invalid events keyed by their defect."""
    pen = build_history()
    body = raw_body(pen.events[-1])
    author = next(number for number in range(1, 7) if key(number).peer_id == body["author"])
    signer = key(author)
    small = seal_event(signer, {**body, "author": "12D3KooW" + "1" * 44})
    bad = {
        "a byte of the signature changed": pen.genesis.data[:-1] + bytes([pen.genesis.data[-1] ^ 1]),
        "signed by somebody else": seal_event(key(99), body),
        "signed for another domain": seal_event(signer, body, domain=b"coterie/join/1\n"),
        "an eleventh key": seal_event(signer, {**body, "x": 1}),
        "version 2": seal_event(signer, {**body, "v": 2}),
        "no parents": seal_event(signer, {**body, "parents": []}),
        "a parent twice": seal_event(signer, {**body, "parents": [body["parents"][0]] * 2}),
        "prev without seq": seal_event(signer, {**body, "seq": 1}),
        "two claims": seal_event(signer, {**body, "ops": [{"op": "claim", "run": "r", "task": "t", "attempt": 1}] * 2}),
        "not a peer id": small,
        "too deep": seal_event(signer, {**body, "ops": [{"op": "later", "x": nested(32)}]}),
        **dict(generate_bad_op_events(pen)),
    }
    seeds = {key(number).peer_id: key(number).seed.hex() for number in range(1, 7)}
    return {
        "about": "SPEC.md section 3; seeds are Ed25519 seeds by peer id",
        "seeds": seeds,
        "coterie": pen.coterie,
        "good": [describe_event(event) for event in pen.events],
        "odd but good": {description: data.hex() for description, data in generate_unusual_valid_events(pen)},
        "bad": {description: data.hex() for description, data in bad.items()},
        "not accepted": {description: data.hex() for description, data in generate_rejected_events(pen)},
    }


def signed() -> Json:
    """Build the vectors of signatures on which libraries disagree, and of forbidden peer keys."""
    message = b"coterie/event/1\n"
    return {
        "about": "SPEC.md section 2",
        "message": message.hex(),
        "signatures": [
            {"odd": odd, "valid": valid, "peer": peer, "signature": signature.hex()}
            for odd, valid, peer, signature in signatures(message)
        ],
        "peer ids to refuse": peers_of_small_order(),
    }


def nested(depth: int) -> list[Value]:
    """Return lists nested to the given depth."""
    value: list[Value] = []
    for _ in range(depth - 1):
        value = [value]
    return value


def messages() -> Json:
    """Build the vectors of one message of each kind and a few invalid messages."""
    pen = build_history()
    observer = Observer(pen.coterie)
    observer.receive_all(pen.events)
    clock = observer.clock
    announcement = Announcement(
        boot_ms=1_700_000_000_000,
        number=3,
        name="büro",
        labels=("linux", "gpu"),
        slots=4,
        leaving=False,
        claims=(pen.events[-1].cid,),
        addresses=("/ip4/127.0.0.1/tcp/4001",),
        heads=tuple(head.cid for head in clock.heads[:8]),
        fingerprint=clock.fingerprint,
        events=(pen.events[-1].data,),
        envelopes=(Envelope(key(2).peer_id, ClaimQuery(pen.events[-1].cid)),),
    )
    request = LogRequest(run_of(pen.events[9]), "test (1)", 2, 100, True)
    record = sign_peer_record(key(1), 1_700_000_000_000, announcement.addresses)
    probe = Probe(key(2).peer_id, key(1).peer_id, 1_700_000_000_000)
    prober = Prober(key(2), pen.coterie, Presence(25.0, SuspicionTracker(1.0, 6.0)), Random(1))
    (acknowledgement,) = prober.on_probe(key(3).peer_id, probe)
    assert isinstance(acknowledgement, Send)
    horizon = {author: tip.seq for author, tip in clock.frontier.items()}
    heads = tuple(head.cid for head in clock.heads)
    snapshot = PartialSnapshot(
        horizon, clock.heads[0].lamport, 1_700_000_000_000, clock.compute_permanent_fingerprint(horizon), heads
    )
    return {
        "about": "SPEC.md section 10; a frame is sent with four bytes of length before it. The vouch is for `coterie`, "
        "and `want` and `done` tell of the frontier",
        "coterie": pen.coterie,
        "seeds": {probe.about: key(2).seed.hex()},
        "fingerprint": clock.fingerprint.hex(),
        "frontier": {author: [tip.seq, tip.cid] for author, tip in clock.frontier.items()},
        "frames": {
            "announce": encode_message(announcement).hex(),
            "want": encode_message(SyncRequest(shorten_frontier(clock.frontier), clock.fingerprint)).hex(),
            "events": encode_message(Events((pen.genesis.data, pen.events[1].data))).hex(),
            "done": encode_message(SyncDone(shorten_frontier(clock.frontier), clock.fingerprint, True)).hex(),
            "peers": encode_message(PeerRecords((record.envelope,), bytes(32))).hex(),
            "probe": encode_message(probe).hex(),
            "vouch": acknowledgement.data.hex(),
            "drain": encode_message(DrainCommand(on=True, persistent=False)).hex(),
            "claim-query": encode_message(ClaimQuery(pen.events[-1].cid)).hex(),
            "claim-ack": encode_message(ClaimAck(pen.events[-1].cid, 7)).hex(),
            "offer-query": encode_message(OfferQuery(1_700_000_000_000, 3)).hex(),
            "offer-ack": encode_message(OfferAck(1_700_000_000_000, 3, 7)).hex(),
            "forgotten": encode_message(EventsPruned((pen.events[0].data,))).hex(),
            "excerpt": encode_message(snapshot).hex(),
            "all": encode_message(ClockChunkRequest(0)).hex(),
            "part": encode_message(ClockChunk((pen.genesis.data,), 1)).hex(),
            "refused": encode_message(JoinRejected("the invitation is used up: it has let in laptop")).hex(),
            "key": encode_message(GroupKey(bytes(range(16)), 1, 1_750_000_000_000, hash_former_members([]))).hex(),
        },
        "requests": {
            "blob": encode_request(BlobRequest(blob_cid_from_digest(bytes(32)))).hex(),
            "log": encode_request(request).hex(),
        },
        "bad frames": {
            "no kind": encode({"set": "00" * 32}).hex(),
            "half a fingerprint": encode({"kind": "want", "have": b"\xaa" + bytes(16)}).hex(),
            "half a tip": encode({"kind": "want", "have": b"\xaa" + bytes(32) + b"\x01" * 16}).hex(),
            "a tip before the first": encode({"kind": "want", "have": b"\xaa" + bytes(32 + 32)}).hex(),
            "a tip beyond the last": encode({"kind": "want", "have": b"\xaa" + bytes(32) + b"\x01" * 32}).hex(),
            "keys out of order": "a2646b696e64637365740" + "1616101",
        },
    }


def invites() -> Json:
    """Build the vectors of a token, its contents, and joins that must be rejected."""
    pen = EventBuilder(rules=False, version=1)
    certificate = pen.certificate(900, ("submit", "work"), uses=2, expires_ms=1_800_000_000_000, labels=("gpu",))
    token = LongToken((pen.genesis,), certificate, key(900).seed, ("/ip4/127.0.0.1/tcp/4001/p2p/" + key(1).peer_id,))
    good = pen.join_with(2, certificate, 900, time_ms=1_800_000_000_000)
    expired = pen.join_with(3, certificate, 900, time_ms=1_800_000_000_001)
    by_worker = pen.join(4, issuer=2, parents=[good])
    foreign = pen.join_with(5, pen.certificate(901, coterie=EventBuilder(7, rules=False, version=1).coterie), 901)
    return {
        "about": "SPEC.md sections 2 to 4; events are those of newcomers, over the genesis",
        "token": token_to_text(token),
        "short tokens": short_tokens(),
        "genesis": pen.genesis.data.hex(),
        "certificate": {
            "coterie": certificate.coterie,
            "issuer": certificate.issuer,
            "invite": certificate.invite,
            "roles": list(certificate.roles),
            "labels": list(certificate.labels),
            "expires": certificate.expires_ms,
            "uses": certificate.uses,
            "signature": certificate.signature.hex(),
        },
        "good": good.data.hex(),
        "bad": {
            "expired by a millisecond": expired.data.hex(),
            "issued by who is no admin": by_worker.data.hex(),
            "of another coterie": foreign.data.hex(),
        },
    }


def short_tokens() -> list[Json]:
    """Build two tokens: one by the founder with optional fields, and a minimal one by an invited admin."""
    pen, secret = EventBuilder(rules=False, version=1), bytes(range(SECRET_BYTES))
    pen.join(2, "admin")
    invite, vectors = derive_invite_key(secret), list[Json]()
    members = (
        MemberContact(key(1).peer_id, "/ip4/192.0.2.1/tcp/7411"),
        MemberContact(key(3).peer_id, "/ip6/2001:db8::3/tcp/7411"),
    )
    for issuer, labels, name, contacts in ((1, ("gpu",), "home", members), (2, (), "", ())):
        certificate = issue_certificate(
            key(issuer),
            coterie=pen.coterie,
            invite=invite.peer_id,
            roles=("submit", "work"),
            labels=labels,
            expires_ms=1_800_000_000_000,
            uses=3 - issuer,
        )
        entry = pen.entries[issuer].header
        invitation = Invitation(certificate, secret, IssuerEntry(entry.cid, entry.lamport), name, contacts)
        vectors.append(
            {
                "token": invitation_to_text(invitation),
                "certificate": dict(certificate_to_value(certificate)),
                "seed": invite.seed.hex(),
                "entry": {"cid": entry.cid, "lamport": entry.lamport},
                "name": name,
                "addresses": [f"{contact.address}/p2p/{contact.peer}" for contact in contacts],
            }
        )
    return vectors


def digests() -> Json:
    """Build the vectors of the state digest after each event, in write order."""
    pen = build_history()
    observer = Observer(pen.coterie)
    steps: list[Json] = []
    for event in pen.events:
        observer.receive(event)
        steps.append(
            {"bytes": event.data.hex(), "set": observer.clock.fingerprint.hex(), "digest": observer.state.digest()}
        )
    state = observer.state
    return {
        "about": "SPEC.md sections 3, 6, 7 and 9",
        "coterie": pen.coterie,
        "steps": steps,
        "heads": [head.cid for head in observer.clock.heads],
        "frontier": {author: [tip.seq, tip.cid] for author, tip in sorted(observer.clock.frontier.items())},
        "members": {peer: sorted(member.roles) for peer, member in sorted(state.members.items())},
        "runs": {
            run.id: {
                task: {
                    "phase": view.state.phase,
                    "attempt": view.state.attempt,
                    "claim": view.state.claim.cid if view.state.claim else None,
                    "result": view.state.done.header.cid if view.state.done else None,
                    "status": view.status,
                    "ready": view.ready,
                }
                for task in run.specs
                for view in [run.get_view(task, state.authority)]
            }
            for run in state.runs
        },
    }


def sealed() -> Json:
    """Build the vector of sealed secrets."""
    submitter, workers = key(1), (key(2), key(3))
    values = {"": {"TOKEN": "hünter2"}, "prod": {"TOKEN": "line 1\nline 2"}}
    random = bytes(range(RANDOM_BYTES))
    return {
        "about": "SPEC.md section 11; random is the content key, the nonce, and the ephemeral private key of all boxes",
        "random": random.hex(),
        "submitter": submitter.peer_id,
        "seeds": {worker.peer_id: worker.seed.hex() for worker in workers},
        "values": values,
        "sealed": seal(values, submitter.peer_id, [worker.peer_id for worker in workers], random),
    }


def rendezvous() -> Json:
    """Build the vectors of a coterie's rendezvous keys and names around an epoch boundary."""
    coterie, (speaker, listener) = EventBuilder(rules=False, version=1).coterie, (key(1).peer_id, key(2).peer_id)
    midnight = 20_000 * EPOCH_MS
    return {
        "about": "SPEC.md section 12",
        "coterie": coterie,
        "epochs at": {
            str(midnight + hours * 3_600_000): get_active_epochs(midnight + hours * 3_600_000)
            for hours in (-3, -1, 1, 3)
        },
        "keys": {str(epoch): derive_rendezvous_key(coterie, epoch) for epoch in (19_999, 20_000)},
        "local names": {peer: derive_local_name(coterie, 20_000, peer) for peer in (speaker, listener)},
        "proof": {
            "speaker": speaker,
            "listener": listener,
            "bytes": compute_alias_proof(coterie, speaker, listener).hex(),
        },
        "group key": {
            "secret": bytes(range(16)).hex(),
            "alias": derive_alias(coterie, bytes(range(16))),
            "former": [speaker, listener],
            "without": hash_former_members([speaker, listener]).hex(),
        },
        "pair": {"seeds": [key(1).seed.hex(), key(2).seed.hex()], "alias": derive_pairwise_alias(key(1), listener)},
        "nearest first": find_nearest_members(speaker, [key(number).peer_id for number in range(2, 7)], 5),
    }


def peer_records() -> Json:
    """Build the vectors of two peer records and of a greeting that includes them."""
    records = [
        sign_peer_record(key(1), 1_750_000_000_000, ("/ip4/192.0.2.1/tcp/7411", "/dns4/a.example/tcp/443/wss")),
        sign_peer_record(key(2), 1_750_000_000_001, ("/ip6/2001:db8::1/udp/7411/quic-v1",)),
    ]
    exchange, (one, two, own, other) = PeerExchange(key(3)), (key(number).peer_id for number in range(1, 5))
    exchange.restore(record.envelope for record in records)
    exchange.set_addresses(("/ip4/192.0.2.3/tcp/7411",), 1_750_000_000_002)
    greeting = exchange.build_greeting(other, {one, two, own, other})
    return {
        "about": "SPEC.md section 12; seeds are of Ed25519; the frame is what the third says to a fourth on connecting",
        "records": [
            {
                "seed": key(number).seed.hex(),
                "peer": record.peer,
                "seq": record.seq,
                "addresses": list(record.addresses),
                "bytes": record.envelope.hex(),
            }
            for number, record in enumerate(records, 1)
        ],
        "bad": {
            "signed by somebody else": (records[1].envelope[:38] + records[0].envelope[38:]).hex(),
            "a byte of the signature changed": (records[0].envelope[:-1] + b"\0").hex(),
        },
        "greeting": {"seed": key(3).seed.hex(), "frame": encode_message(greeting).hex()},
    }


def blobs() -> Json:
    """Build the vectors of file CIDs around the sizes at which the tree gains a level."""
    sizes = (0, 1, LEAF_BYTES, LEAF_BYTES + 1, LEAF_BYTES * LINKS_MAX, LEAF_BYTES * LINKS_MAX + 1)
    cycle = bytes(range(BYTE_CYCLE))
    nodes = list[str]()
    hasher = UnixfsHasher(lambda _, node: nodes.append(node.hex()))
    hasher.update(bytes(LEAF_BYTES + 1))
    return {
        "about": f"SPEC.md section 1; byte number n (from 0) of a file is n modulo {BYTE_CYCLE}",
        "files": [{"size": size, "cid": compute_file_cid((cycle * (size // BYTE_CYCLE + 1))[:size])} for size in sizes],
        "node": {"over": f"{LEAF_BYTES + 1} bytes, all 0", "cid": hasher.cid(), "block": nodes[0]},
    }


def files() -> dict[str, str]:
    """Return the content of each vector file, keyed by file name."""
    vectors = {
        "assignment": {"about": "SPEC.md section 8; hex is SHA-256", "vectors": assignment_vectors()},
        "signatures": signed(),
        "events": events(),
        "messages": messages(),
        "invites": invites(),
        "digests": digests(),
        "checkpoints": checkpoint_vectors(),
        "finality": build_finality_vectors(),
        "transitions": build_transition_vectors(),
        "members": build_member_vectors(),
        "reasons": build_reason_vectors(),
        "removals": build_removal_vectors(),
        "rights": build_permission_vectors(),
        "sealed": sealed(),
        "rendezvous": rendezvous(),
        "peer_records": peer_records(),
        "blobs": blobs(),
        "submission": submission_vector(),
    }
    return {f"{name}.json": json.dumps(value, indent=1, ensure_ascii=False) + "\n" for name, value in vectors.items()}


if __name__ == "__main__":
    for name, text in files().items():
        (DIRECTORY / name).write_text(text, encoding="utf-8")
