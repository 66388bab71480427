"""Tests for request body validation on the control socket."""

import pytest
from pydantic import TypeAdapter, ValidationError

from coterie.cluster.requests import SubmitRequest
from coterie_protocols.workflow.blobs.document_values import TEXT_CHARS_MAX


@pytest.mark.parametrize(
    "bad",
    [
        {"priority": float("nan")},
        {"priority": -1},
        {"retries": 101},
        {"placement": "moon"},
        {"inputs": {"a": 1}},
        {"text": "x" * (TEXT_CHARS_MAX + 1)},
        {"file": ""},
        {"surprise": 1},
    ],
)
def test_rejects_an_invalid_submit_request(bad: dict[str, object]) -> None:
    with pytest.raises(ValidationError):
        TypeAdapter(SubmitRequest).validate_python({"file": "ci.yml", "text": "on: push", **bad})
