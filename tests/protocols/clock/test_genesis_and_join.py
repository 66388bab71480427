"""Tests for validating certificates, join proofs and invitation tokens."""

from collections.abc import Callable
from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coterie_protocols.clock.event import DOMAIN
from coterie_protocols.clock.genesis_and_join import (
    CERTIFICATE_DOMAIN,
    TOKEN_PREFIX,
    LongToken,
    build_join_op,
    check_join_untrusted,
    token_from_text_untrusted,
    token_to_text,
)
from coterie_protocols.clock.op_encoding import build_certificate_body
from coterie_protocols.clock.ops import Certificate, Join
from coterie_protocols.encoding import encode
from coterie_protocols.errors import BadMessage
from coterie_protocols.identity import SigningKey
from protocols.builders import EventBuilder, key

INVITE, JOINING_PEER = 9, 2
pen = EventBuilder()
CERTIFICATE = pen.certificate(INVITE, ("work",), expires_ms=5_000, labels=("gpu",))

entry = pen.join(3, "admin")
TOKEN = LongToken((pen.genesis, entry), CERTIFICATE, key(INVITE).seed, ("/ip4/127.0.0.1/tcp/4001",))
TEXT = token_to_text(TOKEN)


def join(certificate: Certificate = CERTIFICATE, *, invite: int = INVITE, joiner: int = JOINING_PEER) -> Join:
    """Build the Join op of a joining peer."""
    return build_join_op(
        key(invite), certificate, joining_peer=key(joiner).peer_id, name="two", labels=("big",), slots=3
    )


def test_accepts_a_valid_join() -> None:
    check_join_untrusted(join(), pen.coterie, key(JOINING_PEER).peer_id, 5_000)


def sign_certificate(domain: bytes, signer: SigningKey) -> Certificate:
    """Return the certificate signed with a different domain or key."""
    return replace(CERTIFICATE, signature=signer.sign(domain + encode(build_certificate_body(CERTIFICATE))))


BAD: dict[str, Callable[[], Join]] = {
    "a proof for another peer": lambda: join(joiner=3),
    "a proof by another key": lambda: join(invite=10),
    "a certificate for another key": lambda: join(pen.certificate(10)),
    "a certificate of another coterie": lambda: join(pen.certificate(INVITE, coterie=EventBuilder(5).coterie)),
    "more roles than were signed": lambda: join(replace(CERTIFICATE, roles=("admin",))),
    "more labels than were signed": lambda: join(replace(CERTIFICATE, labels=())),
    "more uses than were signed": lambda: join(replace(CERTIFICATE, uses=2)),
    "a longer life than was signed": lambda: join(replace(CERTIFICATE, expires_ms=5_001)),
    "an issuer who did not sign": lambda: join(replace(CERTIFICATE, issuer=key(2).peer_id)),
    "signed as an event": lambda: join(sign_certificate(DOMAIN, key(1))),
    "signed by the invite itself": lambda: join(sign_certificate(CERTIFICATE_DOMAIN, key(INVITE))),
    "no proof": lambda: replace(join(), proof=bytes(64)),
    "the certificate's signature for a proof": lambda: replace(join(), proof=CERTIFICATE.signature),
}


@pytest.mark.parametrize("make", BAD.values(), ids=BAD)
def test_rejects_invalid_joins(make: Callable[[], Join]) -> None:
    with pytest.raises(BadMessage):
        check_join_untrusted(make(), pen.coterie, key(JOINING_PEER).peer_id, 1_000)


def test_rejects_an_expired_join() -> None:
    with pytest.raises(BadMessage, match="expired"):
        check_join_untrusted(join(), pen.coterie, key(JOINING_PEER).peer_id, 5_001)


def test_token_parsing_ignores_whitespace() -> None:
    assert token_from_text_untrusted(TEXT) == TOKEN
    wrapped = "\n".join(TEXT[i : i + 70] for i in range(0, len(TEXT), 70))
    assert token_from_text_untrusted(f"  {wrapped}\r\n") == TOKEN
    assert TEXT.isascii()
    assert not set(TEXT) & set(" +/=\"'$&")


def test_truncated_or_mistyped_token_is_rejected() -> None:
    for length in range(0, len(TEXT), 7):
        with pytest.raises(BadMessage):
            token_from_text_untrusted(TEXT[:length])
    for index in range(0, len(TEXT), 11):
        letter = "A" if TEXT[index] != "A" else "B"
        corrupted = TEXT[:index] + letter + TEXT[index + 1 :]
        try:
            parsed = token_from_text_untrusted(corrupted)
        except BadMessage:
            continue
        # The event signatures do not cover the addresses, the invitation key or the separately signed certificate.
        assert parsed.events == TOKEN.events


@given(st.text(max_size=200) | st.binary(max_size=200).map(lambda raw: TOKEN_PREFIX + raw.hex()))
def test_rejects_garbage(text: str) -> None:
    for candidate in (text, TOKEN_PREFIX + text):
        with pytest.raises(BadMessage):
            token_from_text_untrusted(candidate)


@pytest.mark.parametrize(
    "token",
    [
        replace(TOKEN, events=()),
        replace(TOKEN, events=(entry, pen.genesis)),
        replace(TOKEN, addresses=("x",) * 17),
        replace(TOKEN, invite_seed=bytes(31)),
        replace(TOKEN, events=(pen.genesis,) * 33),
        replace(TOKEN, certificate=replace(CERTIFICATE, roles=())),
    ],
)
def test_rejects_tokens_that_exceed_limits(token: LongToken) -> None:
    with pytest.raises(BadMessage):
        token_from_text_untrusted(token_to_text(token))


def test_rejects_an_oversized_token() -> None:
    with pytest.raises(BadMessage):
        token_from_text_untrusted(TOKEN_PREFIX + "A" * 200_000)
