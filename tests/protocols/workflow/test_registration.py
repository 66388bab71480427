import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coterie_protocols.errors import BadMessage, UserError
from coterie_protocols.workflow.registration import (
    RegisteredWorkflow,
    decode_registration_untrusted,
    encode_registration,
)

FULL = RegisteredWorkflow(
    file=".github/workflows/nightly.yml",
    text="on: push\n",
    git={"sha": "1" * 40},
    inputs={"target": "prod"},
    files={"./.github/workflows/called.yml": "on: workflow_call\n"},
    variables={"": {"A": "1"}, "prod": {"A": "2"}},
    secrets="sealed",
    priority=1.5,
    placement="run",
    care="careful",
    retries=3,
)


def test_what_was_registered_comes_back() -> None:
    assert decode_registration_untrusted(encode_registration(FULL)) == FULL


@pytest.mark.parametrize(
    "change",
    [{"format": "x"}, {"text": 7}, {"retries": -1}, {"retries": True}, {"variables": {"": 1}}, {"placement": "moon"}],
)
def test_what_nobody_could_have_registered_is_refused(change: dict[str, object]) -> None:
    value = {**json.loads(encode_registration(FULL)), **change}
    with pytest.raises(BadMessage):
        decode_registration_untrusted(json.dumps(value).encode())


@given(st.binary(max_size=200))
def test_any_bytes_are_refused_as_a_bad_message(data: bytes) -> None:
    with pytest.raises(BadMessage):
        decode_registration_untrusted(data)


def test_a_file_that_is_no_text_is_the_users_to_mend() -> None:
    with pytest.raises(UserError, match="contains invalid Unicode"):
        encode_registration(RegisteredWorkflow("a.yml", "\ud800"))
