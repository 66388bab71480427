"""Tests for short tokens: encoding an invitation, extracting it from pasted text, and rejecting partial tokens."""

import string
from contextlib import suppress
from dataclasses import replace
from hashlib import sha256

import base58
import pytest
from hypothesis import given
from hypothesis import strategies as st

from coterie_protocols.clock.genesis_and_join import LongToken, issue_certificate, token_to_text
from coterie_protocols.clock.ops import Role
from coterie_protocols.errors import BadMessage
from coterie_protocols.membership.invitation import (
    INVITATION_PREFIX,
    SECRET_BYTES,
    Invitation,
    IssuerEntry,
    MemberContact,
    contains_token,
    derive_invite_key,
    extract_token_untrusted,
    invitation_from_text_untrusted,
    invitation_to_text,
    shorten_invitation,
)
from protocols.builders import EventBuilder, key

SECRET = bytes(range(SECRET_BYTES))
EXPIRES_MS = 1_800_000_000_000
pen = EventBuilder()
second = pen.join(2, "admin")

LONG = LongToken((pen.genesis,), pen.certificate(9), key(9).seed, ("/ip4/127.0.0.1/tcp/4001",))

PASTE_TEMPLATES = [
    "{}",
    "  {}\r\n",
    "\ufeff{}\r\n",
    '"{}"',
    "“{}”",
    "`{}`.",
    "coterie join {}",
    "Hi! On your machine, type:\n\n    coterie join {}\n    coterie up\n\nSee you in the office, coterie2 or not.",
    "$ coterie join '{}' && coterie up",
    "(it is {}, good until tomorrow)",
    "<{}>",
]


def address(number: int) -> str:
    return f"/ip4/192.168.178.{number}/tcp/7411"


def invitation(
    issuer: int = 1,
    roles: tuple[Role, ...] = ("submit", "work"),
    labels: tuple[str, ...] = (),
    uses: int = 1,
    contacts: tuple[MemberContact, ...] = (MemberContact(key(1).peer_id, address(1)),),
) -> Invitation:
    certificate = issue_certificate(
        key(issuer),
        coterie=pen.coterie,
        invite=derive_invite_key(SECRET).peer_id,
        roles=roles,
        labels=labels,
        expires_ms=EXPIRES_MS,
        uses=uses,
    )
    header = pen.entries[issuer].header
    return Invitation(certificate, SECRET, IssuerEntry(header.cid, header.lamport), "office", contacts)


TEXT = invitation_to_text(invitation())


@pytest.mark.parametrize(
    "original",
    [
        invitation(),
        invitation(roles=("observe",)),
        invitation(roles=("admin", "submit", "work", "observe"), uses=1_000_000, labels=("gpu", "größer")),
        invitation(2, contacts=(MemberContact(key(2).peer_id, "/ip6/2001:db8::1/tcp/7411"),)),
        invitation(
            contacts=(
                MemberContact(key(3).peer_id, address(3)),
                MemberContact(key(1).peer_id, "/dns4/a.example/tcp/1/ws"),
            )
        ),
        replace(invitation(), name="", contacts=()),
        replace(invitation(), group_secret=bytes(range(16))),
    ],
)
def test_token_round_trips(original: Invitation) -> None:
    assert invitation_from_text_untrusted(invitation_to_text(original)) == original


@pytest.mark.parametrize("issuer", [1, 2])
@pytest.mark.parametrize("first", [address(1), "/ip6/2001:db8:1234:5678:9abc:def0:1234:5678/tcp/65535"])
def test_a_token_has_less_than_300_letters_and_digits(issuer: int, first: str) -> None:
    contacts = (
        MemberContact(key(issuer).peer_id, first),
        *(MemberContact(key(n).peer_id, address(n)) for n in range(3, 20)),
    )
    shortened = shorten_invitation(replace(invitation(issuer, contacts=contacts), name="n" * 64))
    text = invitation_to_text(shortened)
    assert len(text) < 300
    assert set(text) <= set(string.ascii_letters + string.digits)  # so that every program treats it as a single word
    assert shortened.contacts[0] == contacts[0]


def test_founder_token_has_room_for_a_second_contact_and_the_name() -> None:
    contacts = (MemberContact(key(1).peer_id, address(1)), MemberContact(key(3).peer_id, address(3)))
    shortened = shorten_invitation(invitation(contacts=contacts))
    assert (shortened.contacts, shortened.name) == (contacts, "office")


@pytest.mark.parametrize("relay_addresses", [[address(3)], [address(3), "/ip6/2001:db8::3/tcp/443"]])
@pytest.mark.parametrize("group_secret", [b"", bytes(range(16))])
def test_token_with_a_relay_has_the_name(relay_addresses: list[str], group_secret: bytes) -> None:
    required = (
        MemberContact(key(1).peer_id, address(1)),
        *(MemberContact(key(3).peer_id, text) for text in relay_addresses),
    )
    original = invitation(contacts=(*required, MemberContact(key(4).peer_id, address(4))))
    shortened = shorten_invitation(replace(original, name="design-team", group_secret=group_secret), len(required))
    received = invitation_from_text_untrusted(invitation_to_text(shortened))
    assert (received.name, received.contacts) == ("design-team", required)


def test_group_key_fits_into_the_token() -> None:
    original = replace(invitation(), group_secret=bytes(range(16)))
    assert shorten_invitation(original) == original
    assert len(invitation_to_text(original)) < 300


def encode_token(body: bytes) -> str:
    return INVITATION_PREFIX + base58.b58encode(body + sha256(body).digest()[:4]).decode()


def test_detects_every_truncation_and_typo() -> None:
    wrong = [TEXT[:length] for length in range(len(TEXT))]
    wrong += [TEXT[:at] + ("x" if TEXT[at] != "x" else "y") + TEXT[at + 1 :] for at in range(len(TEXT))]
    wrong += [
        TEXT[:at] + TEXT[at + 1] + TEXT[at] + TEXT[at + 2 :] for at in range(len(TEXT) - 1) if TEXT[at] != TEXT[at + 1]
    ]
    for text in wrong:
        with pytest.raises(BadMessage):
            invitation_from_text_untrusted(text)


@given(st.binary(max_size=300))
def test_rejects_arbitrary_bytes(body: bytes) -> None:
    with pytest.raises(BadMessage):
        invitation_from_text_untrusted(encode_token(body))


@given(st.binary(max_size=40))
def test_unknown_fields_are_rejected_or_ignored(fields: bytes) -> None:
    body = base58.b58decode(TEXT.removeprefix(INVITATION_PREFIX))[:-4]
    with suppress(BadMessage):
        assert invitation_from_text_untrusted(encode_token(body + fields)).secret == SECRET


@pytest.mark.parametrize("number", range(1, 16))
def test_a_field_of_any_length_is_rejected_or_ignored(number: int) -> None:
    body = base58.b58decode(TEXT.removeprefix(INVITATION_PREFIX))[:-4]
    for length in range(36):
        field = bytes([number << 3 | 2, length]) + bytes([1]) * length
        with suppress(BadMessage):
            assert invitation_from_text_untrusted(encode_token(body + field)).secret == SECRET


def test_rejects_more_permissions_than_were_signed() -> None:
    original = invitation()
    for escalated in (replace(original.certificate, roles=("admin",)), replace(original.certificate, uses=9)):
        with pytest.raises(BadMessage):
            invitation_from_text_untrusted(invitation_to_text(replace(original, certificate=escalated)))


def wrap_text(text: str, width: int, between: str) -> str:
    return between.join(text[at : at + width] for at in range(0, len(text), width))


@pytest.mark.parametrize("around", PASTE_TEMPLATES)
@pytest.mark.parametrize("between", ["", "\n", "\r\n", " ", "\n> ", "\u200b", " \\\n"])
def test_token_is_extracted_from_surrounding_text(around: str, between: str) -> None:
    for text, expected in ((TEXT, invitation()), (token_to_text(LONG), LONG)):
        assert extract_token_untrusted(around.format(wrap_text(text, 64, between))) == expected


def test_accepts_a_capitalized_prefix() -> None:
    assert extract_token_untrusted(TEXT.capitalize()[:8] + TEXT[8:]) == invitation()


@pytest.mark.parametrize("spoil", [lambda it: it[:-1], lambda it: it[:150], lambda it: it[:9], lambda it: it + "x"])
def test_truncated_token_is_reported_as_incomplete(spoil) -> None:
    for text in (TEXT, token_to_text(LONG)):
        assert not contains_token(spoil(text))
        with pytest.raises(BadMessage, match="the token is incomplete or mistyped"):
            extract_token_untrusted(f"coterie join {spoil(text)}")


@pytest.mark.parametrize("text", ["", "hello", "ghp_0123456789", TEXT[9:], "coterie join"])
def test_reports_text_without_a_token(text: str) -> None:
    with pytest.raises(BadMessage, match="a token starts with coterie2"):
        extract_token_untrusted(text)


def test_uses_the_second_token_if_the_first_is_truncated() -> None:
    assert extract_token_untrusted(f"not {TEXT[:100]}, sorry: {TEXT}") == invitation()
