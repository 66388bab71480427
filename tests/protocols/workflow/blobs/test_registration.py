import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coterie_protocols.errors import BadMessage, UserError
from coterie_protocols.workflow.blobs.registration import (
    RegisteredWorkflow,
    decode_registration_untrusted,
    encode_registration,
)
from coterie_protocols.workflow.run_metadata import RunMetadata

FULL = RegisteredWorkflow(
    file=".github/workflows/nightly.yml",
    text="on: push\n",
    git=RunMetadata(sha="1" * 40),
    inputs={"target": "prod"},
    files={"./.github/workflows/called.yml": "on: workflow_call\n"},
    variables={"": {"A": "1"}, "prod": {"A": "2"}},
    secrets="sealed",
    priority=1.5,
    placement="run",
    care="careful",
    retries=3,
)


def test_registration_round_trips() -> None:
    assert decode_registration_untrusted(encode_registration(FULL)) == FULL


@pytest.mark.parametrize(
    "change",
    [{"format": "x"}, {"text": 7}, {"retries": -1}, {"retries": True}, {"variables": {"": 1}}, {"placement": "moon"}],
)
def test_rejects_an_invalid_registration(change: dict[str, object]) -> None:
    value = {**json.loads(encode_registration(FULL)), **change}
    with pytest.raises(BadMessage):
        decode_registration_untrusted(json.dumps(value).encode())


@given(st.binary(max_size=200))
def test_rejects_arbitrary_bytes(data: bytes) -> None:
    with pytest.raises(BadMessage):
        decode_registration_untrusted(data)


def test_invalid_unicode_is_a_user_error() -> None:
    with pytest.raises(UserError, match="contains invalid Unicode"):
        encode_registration(RegisteredWorkflow("a.yml", "\ud800"))
