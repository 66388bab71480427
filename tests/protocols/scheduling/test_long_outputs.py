"""Outputs that are too long for the clock reach the jobs that need them."""

from dataclasses import replace

from hypothesis import given
from hypothesis import strategies as st

from coterie_protocols.clock.op_limits import find_op_error
from coterie_protocols.clock.ops import OUTPUT_CHARS_MAX, OUTPUTS_MAX
from coterie_protocols.effects import LargeOutputRef
from coterie_protocols.encoding import blob_cid_from_digest
from coterie_protocols.scheduling.long_outputs import resolve_long_outputs, split_outputs
from coterie_protocols.scheduling.step_records import JobSteps, decode_steps_untrusted, encode_steps
from protocols.building import done, spec
from protocols.scheduling.test_run import Case

LONG = "ä" * 900_000
SIZES = st.lists(st.sampled_from([0, 1, 300, 5_000, OUTPUT_CHARS_MAX, OUTPUT_CHARS_MAX + 1]), max_size=OUTPUTS_MAX)


@given(SIZES, st.sampled_from("xä日"))
def test_whatever_the_outputs_are_the_clock_has_room(sizes: list[int], letter: str) -> None:
    outputs = {f"output-{number}": letter * size for number, size in enumerate(sizes)}
    short, long = split_outputs(outputs)
    case = Case(spec("a"))
    assert find_op_error(replace(done(case.id, case.claim("a"), task="a"), outputs=short)) == ""
    assert {**short, **long} == outputs
    assert list(short) == list(outputs)
    if sum(len(value.encode()) for value in outputs.values()) < 10_000:
        assert long == {}


def test_a_job_finds_the_long_outputs_of_one_that_it_needs() -> None:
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


def test_what_only_looks_like_a_long_output_stays_as_it_is() -> None:
    case = Case(spec("a"), spec("b", "a"))
    looks = split_outputs({"big": LONG})[0]
    blob = encode_steps([JobSteps("a", ())])
    case.pen.write(
        2, replace(done(case.id, case.claim("a"), task="a"), outputs=looks, steps=blob_cid_from_digest(blob))
    )
    case.catch_up()
    need = case.run.get_need_results(case.run.specs["b"], case.observer.state.authority)["a"]
    assert resolve_long_outputs(need, lambda _: decode_steps_untrusted(blob)).outputs == looks
