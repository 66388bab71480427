"""Finding secrets in content, and sealing a file for one machine."""

import base64
import io
import json
from functools import partial
from urllib.parse import quote

import pytest

from coterie.formats.checked_secrets import is_credential
from coterie.formats.sealed_files import open_file_untrusted, open_key_untrusted, seal_file
from coterie.formats.secret_finder import OVERLAP_BYTES, WINDOW_BYTES, SecretFinder
from coterie_protocols.errors import BadMessage, NotARecipient
from coterie_protocols.identity import SigningKey
from coterie_protocols.workflow.secrets.sealed_secrets import RANDOM_BYTES, open_sealed_untrusted, seal

VALUE = 'pa/ss "wörd" 123'
FINDER = SecretFinder({"OTHER": "something-else", "KEY": VALUE, "SHORT": "1234567"})
ANN = SigningKey(bytes(32))
BOB = SigningKey(bytes(31) + b"\1")


@pytest.mark.parametrize(
    "content",
    [
        VALUE.encode(),
        b"\xff\x1b]" + VALUE.encode(),
        json.dumps(VALUE).encode(),
        quote(VALUE).encode(),
        base64.b64encode(b"user:" + VALUE.encode()),
        VALUE.encode().hex().encode(),
        VALUE.replace("ss", "\x1b[1mss\x1b[0m").encode(),
    ],
)
def test_the_encodings_that_logs_mask_are_found(content: bytes) -> None:
    assert FINDER.find([content]) == "KEY"


@pytest.mark.parametrize("offset", [WINDOW_BYTES - OVERLAP_BYTES - 5, WINDOW_BYTES - 100, WINDOW_BYTES - 5])
def test_a_secret_counts_once_wherever_the_content_is_cut(offset: int) -> None:
    content = b"." * offset + VALUE.encode() + b"." * WINDOW_BYTES
    chunks = [content[: offset + 3], content[offset + 3 :]]
    assert FINDER.find(chunks) == "KEY"
    assert FINDER.count(chunks)["KEY"] == 1


def test_what_is_short_or_common_to_all_keys_is_not_found() -> None:
    key = "-----BEGIN PRIVATE KEY-----\nMIIEvQIBADANBgkq\nAB==\n-----END PRIVATE KEY-----\n"
    finder = SecretFinder({"KEY": key, "SHORT": "1234567"})
    assert not finder.find([b"1234567 31323334353637 AB== -----BEGIN PRIVATE KEY-----"])
    assert finder.find([json.dumps(key).encode()]) == "KEY"


@pytest.mark.parametrize(
    ("name", "value", "expected"),
    [
        ("api_key", "x", True),
        ("GH_TOKEN", "x", True),
        ("CLIENT_SECRET", "x", True),
        ("PGPASSWORD", "x", True),
        ("DATABASE_URL", "postgres://ann:hunter2@db/shop", True),
        ("CACHE", "redis://:hunter2@cache", True),
        ("DATABASE_URL", "postgres://ann@db:5432/shop", False),
        ("PROFILE", "https://example.org:8443/@ann", False),
        ("HOST", "localhost", False),
    ],
)
def test_a_file_has_credentials_and_settings(name: str, value: str, expected: bool) -> None:
    assert is_credential(name, value) == expected


def seal_for_ann(content: bytes) -> bytes:
    sealed = io.BytesIO()
    seal_file(io.BytesIO(content), sealed, ANN.peer_id)
    return sealed.getvalue()


def open_as(key: SigningKey, sealed: bytes) -> bytes:
    content = io.BytesIO()
    open_key = partial(open_key_untrusted, open_sealed=partial(open_sealed_untrusted, key=key))
    open_file_untrusted(io.BytesIO(sealed), content, open_key)
    return content.getvalue()


@pytest.mark.parametrize("size", [0, 16, 1024**2, 1024**2 + 16])
def test_only_its_recipient_opens_a_sealed_file_and_only_whole(size: int) -> None:
    content = b"plain and simple" * (size // 16)
    sealed = seal_for_ann(content)
    assert b"plain and simple" not in sealed
    assert open_as(ANN, sealed) == content
    with pytest.raises(NotARecipient):
        open_as(BOB, sealed)
    with pytest.raises(BadMessage):
        open_as(ANN, sealed[:-17])


def test_the_secrets_of_a_run_do_not_pass_for_the_key_of_a_file() -> None:
    sealed = seal({"": {"key": "hidden-value"}}, BOB.peer_id, [ANN.peer_id], bytes(RANDOM_BYTES))
    with pytest.raises(BadMessage):
        open_key_untrusted(sealed, partial(open_sealed_untrusted, key=ANN))


def test_the_password_of_a_url_is_found_by_itself_unless_the_url_repeats_it() -> None:
    finder = SecretFinder({"DB": "postgres://u:long%21password@db/x", "LOCAL": "postgres://postgres:postgres@db/x"})
    assert finder.find_in_text("password=long!password") == "DB"
    assert finder.find_in_text("psql -U postgres") == ""
