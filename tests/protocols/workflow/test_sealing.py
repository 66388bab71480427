"""Tests that only recipients can decrypt sealed secrets, and that corrupted data is rejected."""

import json
from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coterie_protocols.errors import BadMessage, NotARecipient
from coterie_protocols.workflow.secrets.sealed_secrets import RANDOM_BYTES, open_sealed_untrusted, seal
from protocols.builders import key

RANDOM = bytes(range(RANDOM_BYTES))
SUBMITTER, WORKER, OTHER, STRANGER = (key(number) for number in range(1, 5))
RECIPIENTS = (WORKER.peer_id, OTHER.peer_id)
VALUES = {"": {"TOKEN": "hünter2\n"}, "prod": {"TOKEN": "x" * 5000}}
SEALED = seal(VALUES, SUBMITTER.peer_id, RECIPIENTS, RANDOM)


@pytest.mark.slow
@given(st.dictionaries(st.text(), st.dictionaries(st.text(), st.text())), st.binary(min_size=88, max_size=88))
def test_every_recipient_can_decrypt(values: dict[str, dict[str, str]], random: bytes) -> None:
    sealed = seal(values, SUBMITTER.peer_id, RECIPIENTS, random)
    for recipient in (WORKER, OTHER):
        assert open_sealed_untrusted(sealed, SUBMITTER.peer_id, recipient) == values


def test_non_recipient_gets_an_error() -> None:
    with pytest.raises(NotARecipient, match="sealed for other peers"):
        open_sealed_untrusted(SEALED, SUBMITTER.peer_id, STRANGER)


def test_secrets_cannot_be_reused_by_another_submitter() -> None:
    with pytest.raises(BadMessage, match="not sealed by the peer that submitted the run"):
        open_sealed_untrusted(SEALED, STRANGER.peer_id, WORKER)


def test_length_of_a_short_secret_is_hidden() -> None:
    sealed = [seal({"": {"PIN": pin}}, SUBMITTER.peer_id, RECIPIENTS, RANDOM) for pin in ("1", "123456789")]
    assert len(sealed[0]) == len(sealed[1])
    assert "PIN" not in sealed[0]


@given(st.data())
def test_rejects_corrupted_data(data: st.DataObject) -> None:
    at = data.draw(st.integers(0, len(SEALED) - 1))
    spoilt = SEALED[:at] + data.draw(st.characters()) + SEALED[at + 1 :]
    # Decryption still succeeds if only another recipient's entry was corrupted.
    with suppress(BadMessage, NotARecipient):
        assert open_sealed_untrusted(spoilt, SUBMITTER.peer_id, WORKER) == VALUES


@pytest.mark.parametrize("text", ["", "[]", "{}", "{", '{"keys":{}, "box": 1}', "[" * 100_000])
def test_garbage(text: str) -> None:
    with pytest.raises((BadMessage, NotARecipient)):
        open_sealed_untrusted(text, SUBMITTER.peer_id, WORKER)


def test_decryption_fails_with_the_wrong_box() -> None:
    value = json.loads(SEALED)
    value["keys"][WORKER.peer_id] = value["keys"][OTHER.peer_id]
    with pytest.raises(BadMessage, match="decryption failed"):
        open_sealed_untrusted(json.dumps(value), SUBMITTER.peer_id, WORKER)
