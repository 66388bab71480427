"""A peer stores only events that every member decodes to the same ops, whatever it is asked to write."""

from dataclasses import replace

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from coterie_protocols.clock.event import decode_event_untrusted
from coterie_protocols.clock.ops import Artifact, Cache, Cancel, Claim, Done, Note, RunFacts, Unregister
from coterie_protocols.effects import Reply, Save, StartTask
from coterie_protocols.replica.reaction import Reaction
from coterie_protocols.stimuli import NoteWritten, RunSubmitted, TaskEnded, TaskResult
from protocols.builders import PLAN, EventBuilder, key, spec, submit
from protocols.replica_harness import ReplicaHarness, of

pytestmark = pytest.mark.slow

TEXTS = st.just("a") | st.sampled_from(["", "\0", "\ud800", "x" * 65, "x" * 257, "\U0001f600" * 16_384])
NUMBERS = st.just(1) | st.sampled_from([-1, 0, 1001, 2**53 + 1, 2**64, 10**400])
MAPS = st.dictionaries(TEXTS, TEXTS, max_size=2)
NOTES = st.builds(Note, TEXTS, MAPS)
SUBMITS = st.builds(
    replace,
    st.builds(submit, st.builds(spec, TEXTS), retries=NUMBERS),
    inputs=MAPS,
    facts=st.builds(RunFacts, TEXTS, TEXTS),
)
RESULTS = st.builds(
    TaskResult,
    st.just("success"),
    outputs=MAPS,
    reason=TEXTS,
    ended_ms=NUMBERS,
    artifacts=st.tuples(st.builds(Artifact, TEXTS, st.just(PLAN), NUMBERS)),
    caches=st.tuples(st.builds(Cache, TEXTS, TEXTS, TEXTS, st.just(PLAN), NUMBERS)),
)
OPS = st.one_of(
    NOTES,
    SUBMITS,
    st.builds(Cancel, TEXTS, TEXTS, TEXTS),
    st.builds(Claim, TEXTS, TEXTS, NUMBERS, st.none(), st.just({})),
    st.builds(Unregister, TEXTS | NUMBERS),
)
VALID = Note("topic", {"key": "text"})


def check_saved(effects):
    events = [effect.event for effect in of(effects, Save)]
    assert [decode_event_untrusted(event.data) for event in events] == events
    return [op for event in events for op in event.ops]


@given(st.lists(OPS, max_size=3))
@example([VALID] * 65)
def test_the_clock_writes_a_decodable_event_or_nothing(ops):
    stage = ReplicaHarness(EventBuilder(), 1)
    clock = stage.replica.clock
    before = clock.fingerprint
    try:
        event = clock.write(key(1), tuple(ops), 0)
    except ValueError:
        assert clock.fingerprint == before
    else:
        assert decode_event_untrusted(event.data) == event


@given(st.lists(OPS, max_size=3))
def test_an_invalid_op_does_not_take_its_batch_with_it(ops):
    stage = ReplicaHarness(EventBuilder(), 1)
    reaction = Reaction(stage.instant())
    stage.replica._event_log.write([VALID, *ops, VALID], reaction)
    assert check_saved(reaction.effects).count(VALID) == 2


@given(st.builds(NoteWritten, st.just(1), NOTES) | st.builds(RunSubmitted, st.just(1), SUBMITS))
@example(NoteWritten(1, Note("topic", {"x" * 257: "text"})))
def test_a_request_is_recorded_or_fails(stimulus):
    effects = ReplicaHarness(EventBuilder(), 1).handle(stimulus)
    (reply,) = of(effects, Reply)
    assert bool(check_saved(effects)) == (reply.error is None)


@given(RESULTS)
def test_a_job_always_gets_a_result(result):
    stage = ReplicaHarness(EventBuilder(), 1)
    _, effects = stage.handle_submission(submit())
    (task,) = of(effects, StartTask)
    ops = check_saved(stage.handle(TaskEnded(task.run, task.task, task.claim, result)))
    assert any(isinstance(op, Done) for op in ops)
