"""Tests that outputs too long for the clock still reach dependent jobs."""

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coterie_protocols.clock.op_limits import find_op_error
from coterie_protocols.clock.ops import OUTPUT_CHARS_MAX, OUTPUTS_MAX
from coterie_protocols.effects import LargeOutputRef
from coterie_protocols.encoding import blob_cid_from_digest
from coterie_protocols.scheduling.tasks.long_outputs import resolve_long_outputs, split_outputs
from coterie_protocols.scheduling.tasks.step_records import JobSteps, decode_steps_untrusted, encode_steps
from protocols.builders import done, spec
from protocols.scheduling.runs.test_run import Case

LONG = "ä" * 900_000
SIZES = st.lists(st.sampled_from([0, 1, 300, 5_000, OUTPUT_CHARS_MAX, OUTPUT_CHARS_MAX + 1]), max_size=OUTPUTS_MAX)


@pytest.mark.slow
@given(SIZES, st.sampled_from("xä日"))
def test_inline_outputs_always_fit_into_an_op(sizes: list[int], letter: str) -> None:
    outputs = {f"output-{number}": letter * size for number, size in enumerate(sizes)}
    short, long = split_outputs(outputs)
    case = Case(spec("a"))
    assert find_op_error(replace(done(case.id, case.claim("a"), task="a"), outputs=short)) == ""
    assert {**short, **long} == outputs
    assert list(short) == list(outputs)
    if sum(len(value.encode()) for value in outputs.values()) < 10_000:
        assert long == {}


def test_dependent_job_resolves_long_outputs() -> None:
    case = Case(spec("a"), spec("b", "a"))
    short, long = split_outputs({"big": LONG, "small": "s"})
    blob = encode_steps([JobSteps("a", (), long)])
    ended = replace(done(case.id, case.claim("a"), task="a"), outputs=short, steps=blob_cid_from_digest(blob))
    author = case.pen.write(2, ended).header.author
    case.catch_up()
    need = case.run.get_need_results(case.run.specs["b"], case.observer.state.authority)["a"]
    assert need.kept == {"big": LargeOutputRef(blob_cid_from_digest(blob), "a", author)}
    assert resolve_long_outputs(need, lambda _: decode_steps_untrusted(blob)).outputs == {"big": LONG, "small": "s"}
    assert resolve_long_outputs(need, lambda _: ()).outputs == short


def test_output_that_resembles_a_reference_is_unchanged() -> None:
    case = Case(spec("a"), spec("b", "a"))
    lookalike = split_outputs({"big": LONG})[0]
    blob = encode_steps([JobSteps("a", ())])
    case.pen.write(
        2, replace(done(case.id, case.claim("a"), task="a"), outputs=lookalike, steps=blob_cid_from_digest(blob))
    )
    case.catch_up()
    need = case.run.get_need_results(case.run.specs["b"], case.observer.state.authority)["a"]
    assert resolve_long_outputs(need, lambda _: decode_steps_untrusted(blob)).outputs == lookalike
