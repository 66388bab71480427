"""Derive `vectors/assignment.json` from the specification using only hashlib, independently of the product code."""

import base64
import hashlib

PEER_KEYS = range(1, 8)
BASE58 = "123456789ABCDEFGHJKLMNPQRSTUVWXYZabcdefghijkmnopqrstuvwxyz"


def sha(*parts: bytes) -> bytes:
    """Return the SHA-256 digest of the concatenated parts."""
    return hashlib.sha256(b"".join(parts)).digest()


def event_cid(number: int) -> str:
    """Return a base32 CIDv1 (dag-cbor, sha2-256) derived from `number`."""
    binary = bytes((0x01, 0x71, 0x12, 0x20)) + sha(b"parent", bytes([number]))
    return "b" + base64.b32encode(binary).decode().lower().rstrip("=")


def binary_cid(cid: str) -> bytes:
    """Decode a base32 CID into its 36 bytes."""
    text = cid[1:].upper()
    return base64.b32decode(text + "=" * (-len(text) % 8))


def peer_id(number: int) -> str:
    """Return the base58 identity multihash of a protobuf Ed25519 key. A hash stands in for the key bytes."""
    value = int.from_bytes(bytes.fromhex("002408011220") + sha(b"peer", bytes([number])), "big")
    digits = ""
    while value:
        value, digit = divmod(value, 58)
        digits = BASE58[digit] + digits
    return "1" + digits  # one leading zero byte


def cbor_text(text: str) -> bytes:
    """Encode a CBOR text string of fewer than 24 bytes."""
    assert len(text) < 24
    return bytes([0x60 + len(text)]) + text.encode()


def hamming_distance(one: bytes, other: bytes) -> int:
    """Return the Hamming distance."""
    return sum(bin(a ^ b).count("1") for a, b in zip(one, other, strict=True))


def vector(parent_numbers: list[int], run: str, task: str, attempt: int) -> dict[str, object]:
    """Build a test case that includes every intermediate value."""
    parents = [event_cid(number) for number in parent_numbers]
    head = sha(*sorted(binary_cid(cid) for cid in parents))
    # DAG-CBOR orders keys by length, so "run" precedes "task"
    task_hash = sha(b"\xa2", cbor_text("run"), cbor_text(run), cbor_text("task"), cbor_text(task))
    combined = sha(head, task_hash) if attempt == 1 else sha(head, task_hash, attempt.to_bytes(4, "big"))
    peers = [
        {
            "peer": peer,
            "distance": hamming_distance(combined, sha(peer.encode())),
            "tie": sha(combined, peer.encode()).hex(),
        }
        for peer in map(peer_id, PEER_KEYS)
    ]
    ranked = sorted(peers, key=lambda entry: (entry["distance"], entry["tie"]))
    return {
        "parents": parents,
        "task": {"run": run, "task": task},
        "attempt": attempt,
        "head": head.hex(),
        "task_hash": task_hash.hex(),
        "combined": combined.hex(),
        "ranked": ranked,
    }


def vectors() -> list[dict[str, object]]:
    """Build the cases: one parent, reordered parents, the most parents, retries, and many tasks (some with ties)."""
    cases = [
        vector([1], "r1", "build", 1),
        vector([3, 1, 2], "r1", "build", 1),
        vector([1, 2, 3], "r1", "build", 1),
        vector(list(range(1, 9)), "r2", "test (3.12, linux)", 1),
        vector([1], "r1", "build", 2),
        vector([1], "r1", "build", 258),
    ]
    return cases + [vector([1, 2], "r3", f"cell {number}", 1) for number in range(6)]
