"""Tests for encoding step records and validating untrusted ones."""

import json
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coterie_protocols.errors import BadMessage
from coterie_protocols.scheduling.tasks.step_records import (
    Annotation,
    JobSteps,
    StepRecord,
    decode_steps_untrusted,
    encode_steps,
)

NUMBERS = st.none() | st.integers(0, 1000)
ANNOTATIONS = st.builds(Annotation, end_line=NUMBERS, column=NUMBERS, end_column=NUMBERS, line=NUMBERS)
TIMES = st.integers(0, 2**53)
STEPS = st.builds(
    StepRecord,
    number=st.integers(1, 9),
    started_ms=TIMES,
    ended_ms=TIMES,
    annotations=st.lists(ANNOTATIONS, max_size=3).map(tuple),
)
JOBS = st.lists(st.builds(JobSteps, st.text(), st.lists(STEPS, max_size=3).map(tuple)), max_size=3).map(tuple)


@pytest.mark.slow
@given(JOBS)
def test_records_round_trip(jobs: tuple[JobSteps, ...]) -> None:
    assert decode_steps_untrusted(encode_steps(jobs)) == jobs


GOOD = StepRecord(1, "a", "success", "success", 1, 2, "", (Annotation("error", "x"),), "# s")


@pytest.mark.parametrize(
    ("name", "value"),
    [("number", 0), ("outcome", "fine"), ("summary", "x" * 2**21), ("annotations", [None] * 31), ("started", "1")],
)
def test_rejects_invalid_fields(name: str, value: Any) -> None:
    document = json.loads(encode_steps([JobSteps("j", (GOOD,))]))
    document["jobs"][0]["steps"][0][name] = value
    with pytest.raises(BadMessage):
        decode_steps_untrusted(json.dumps(document).encode())


@pytest.mark.parametrize("data", [b"", b"{}", b"[]", b"\xff", b"[" * 100_000, b'{"format": "coterie.steps/2"}'])
def test_rejects_garbage(data: bytes) -> None:
    with pytest.raises(BadMessage):
        decode_steps_untrusted(data)
