"""Ed25519 signatures on which libraries disagree, built with curve arithmetic (RFC 8032, section 5.1).

The curve has a subgroup of order 8 in addition to the prime-order one. If a key or R has a component in it, validity
depends on whether the verifier multiplies by the cofactor and whether it checks for small-order points.
"""

import hashlib
from collections.abc import Callable, Iterator
from itertools import count
from typing import Final

from coterie_protocols.identity import PeerId, SigningKey, peer_id_from_public_key

Point = tuple[int, int]
P: Final = 2**255 - 19
ORDER: Final = 2**252 + 27742317777372353535851937790883648493
_D: Final = -121665 * pow(121666, -1, P) % P
_ZERO: Final[Point] = (0, 1)


def _add(one: Point, other: Point) -> Point:
    (x1, y1), (x2, y2) = one, other
    k = _D * x1 * x2 * y1 * y2 % P
    return (x1 * y2 + x2 * y1) * pow(1 + k, -1, P) % P, (y1 * y2 + x1 * x2) * pow(1 - k, -1, P) % P


def _times(factor: int, point: Point) -> Point:
    total = _ZERO
    while factor:
        if factor & 1:
            total = _add(total, point)
        point, factor = _add(point, point), factor >> 1
    return total


def _encode(point: Point) -> bytes:
    return (point[1] | (point[0] & 1) << 255).to_bytes(32, "little")


def _with_y(y: int) -> Point | None:
    """Return the point with the given y and an even x, or None."""
    square = (y * y - 1) * pow(_D * y * y + 1, -1, P) % P
    root = pow(square, (P + 3) // 8, P)
    x = next((x for x in (root, root * pow(2, (P - 1) // 4, P) % P) if x * x % P == square), None)
    return None if x is None else (x if x % 2 == 0 else P - x, y)


_BASE: Final = _with_y(4 * pow(5, -1, P) % P) or _ZERO


def _of_order_eight() -> Point:
    points = (_times(ORDER, point) for y in count(2) if (point := _with_y(y)) is not None)
    return next(point for point in points if _times(4, point) != _ZERO)


_SMALL: Final = _of_order_eight()


def peers_of_small_order() -> list[PeerId]:
    """Return the peer IDs of all encodings of the eight small-order points: y may exceed P, and zero has two signs."""
    ys = {_times(n, _SMALL)[1] for n in range(8)}
    encodings = sorted(y + beyond for y in ys for beyond in (0, P) if y + beyond < 2**255)
    return [peer_id_from_public_key((y | sign << 255).to_bytes(32, "little")) for y in encodings for sign in (0, 1)]


def signatures(message: bytes) -> Iterator[tuple[str, bool, PeerId, bytes]]:
    """Yield (description, is_valid, signer, signature) for each unusual signature."""
    secret = 777
    plain = _times(secret, _BASE)
    mixed = _add(plain, _SMALL)

    def sign(key: Point, beside: Point, fits: Callable[[int], bool] = lambda _: True) -> bytes:
        for nonce in count(1):
            r = _encode(_add(_times(nonce, _BASE), beside))
            hashed = int.from_bytes(hashlib.sha512(r + _encode(key) + message).digest(), "little") % ORDER
            if fits(hashed):
                return r + ((nonce + hashed * secret) % ORDER).to_bytes(32, "little")
        raise AssertionError("unreachable: the nonces are unbounded")

    hashed = hashlib.sha512(_encode(_ZERO) + _encode(plain) + message).digest()
    without_nonce = _encode(_ZERO) + (int.from_bytes(hashed, "little") * secret % ORDER).to_bytes(32, "little")
    usual = SigningKey(bytes(31) + b"\x01")
    signature = usual.sign(message)
    too_large = signature[:32] + (int.from_bytes(signature[32:], "little") + ORDER).to_bytes(32, "little")
    peer, odd = peer_id_from_public_key(_encode(plain)), peer_id_from_public_key(_encode(mixed))
    yield "nothing", True, usual.peer_id, signature
    yield (
        "the key has a part of small order, which does not matter for this message",
        True,
        odd,
        sign(mixed, _ZERO, lambda hashed: hashed % 8 == 0),
    )
    yield (
        "the key has a part of small order; valid with the cofactor alone",
        False,
        odd,
        sign(mixed, _ZERO, lambda hashed: hashed % 8 != 0),
    )
    yield "R has a part of small order; valid with the cofactor alone", False, peer, sign(plain, _SMALL)
    yield "R is of small order", False, peer, without_nonce
    yield "S is beyond the group order", False, usual.peer_id, too_large
