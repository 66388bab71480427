"""Tests for the JSON form of a workflow: round trips, stability and validation errors."""

import copy
import hashlib
import json
import pickle
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, cast

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from coterie.engine.model import InputSpec, StepSpec, WorkflowSpec, canonical_json, compute_plan_hash
from coterie.engine.planning.spec_document import spec_from_json, spec_to_bytes, spec_to_json
from coterie.engine.planning.spec_values import DEPTH_MAX, PROBLEMS_MAX, InvalidSpec
from coterie.engine.retry import RetryConfig
from coterie_protocols.errors import InvalidWorkflow

HEAD = {"schema": "coterie.workflow/1", "id": "w"}

identifiers = st.from_regex(r"[A-Za-z_][A-Za-z0-9_-]{0,20}", fullmatch=True)
texts = st.text(st.characters(exclude_categories=["Cs"]), max_size=20)
json_values: st.SearchStrategy[Any] = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False, allow_infinity=False) | texts,
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(texts, inner, max_size=3),
    max_leaves=8,
)
seconds = st.none() | st.floats(0, 1e9) | st.integers(0, 10**9)
retries = st.builds(
    RetryConfig,
    max_attempts=st.integers(1, 10),
    base_delay=st.floats(0, 100),
    max_delay=st.integers(0, 100),
    exponential_base=st.floats(1, 10),
    jitter=st.booleans(),
    retryable_errors=st.frozensets(st.sampled_from(["connection", "timeout", "server", "failure"])),
)


def steps_with(compensate: st.SearchStrategy[StepSpec | None]) -> st.SearchStrategy[StepSpec]:
    return st.builds(
        StepSpec,
        id=identifiers,
        type=st.sampled_from(["process", "shell", "x.y-z"]),
        needs=st.lists(identifiers, max_size=3).map(tuple),
        name=texts,
        config=st.dictionaries(texts, json_values, max_size=3),
        merge=st.sampled_from(["none-failed", "all", "any", "first", "ended"]),
        arms=st.dictionaries(identifiers, texts, max_size=2),
        if_=texts,
        retry=retries,
        timeout_s=seconds,
        total_timeout_s=seconds,
        queue_timeout_s=seconds,
        heartbeat_timeout_s=seconds,
        priority=st.floats(0, 1e6) | st.integers(0, 10),
        resources=st.dictionaries(texts, st.floats(0, 1e18) | st.integers(0, 100), max_size=2),
        key=texts,
        tolerated=st.booleans(),
        compensate=compensate,
    )


steps = steps_with(st.none() | steps_with(st.none()))
plain_steps = st.builds(StepSpec, id=identifiers, type=st.just("process"))
workflows = st.builds(
    WorkflowSpec,
    id=identifiers,
    name=texts,
    steps=st.lists(steps | plain_steps, max_size=4).map(tuple),
    inputs=st.lists(
        st.builds(
            InputSpec,
            name=identifiers,
            type=st.sampled_from(["string", "number", "array"]),
            required=st.booleans(),
            default=json_values,
            description=texts,
            options=st.lists(json_values, max_size=2).map(tuple),
        ),
        max_size=2,
    ).map(tuple),
    variables=st.dictionaries(texts, json_values, max_size=2),
    outputs=st.dictionaries(texts, texts, max_size=2),
    max_parallel=st.integers(0, 100),
    fail_fast=st.booleans(),
    timeout_s=seconds,
    priority=st.floats(0, 1e6),
)


@pytest.mark.slow
@settings(max_examples=60)
@given(workflows)
def test_round_trip(spec: WorkflowSpec) -> None:
    data = spec_to_bytes(spec)
    read = spec_from_json(json.loads(data))
    assert read == spec
    assert spec_to_bytes(read) == data


@pytest.mark.slow
@settings(max_examples=80)
@given(json_values | st.dictionaries(st.sampled_from([*HEAD, "steps", "inputs", "priority", "x"]), json_values))
def test_arbitrary_document_is_parsed_or_rejected(value: Any) -> None:
    document: Any = {**HEAD, **cast("dict[str, Any]", value)} if isinstance(value, dict) else value
    with suppress(InvalidSpec):
        spec_from_json(document)


@pytest.mark.slow
@settings(max_examples=80)
@given(
    st.lists(
        st.dictionaries(
            st.sampled_from(["needs", "name", "config", "arms", "retry", "timeout_s", "priority", "compensate", "key"]),
            json_values,
            max_size=3,
        ),
        max_size=3,
    )
)
def test_arbitrary_step_is_parsed_or_rejected(rows: list[dict[str, Any]]) -> None:
    document = {**HEAD, "steps": [{"id": f"s{n}", "type": "shell", **row} for n, row in enumerate(rows)]}
    with suppress(InvalidSpec):
        read = spec_from_json(document)
        assert spec_from_json(spec_to_json(read)) == read


def test_defaults_are_left_out() -> None:
    spec = WorkflowSpec("w", steps=(StepSpec("a", "shell"), StepSpec("b", "shell", ("a",), if_="x", line=7, column=3)))
    assert spec_to_json(spec) == {
        **HEAD,
        "steps": [{"id": "a", "type": "shell"}, {"id": "b", "type": "shell", "needs": ["a"], "if": "x"}],
    }


def test_equal_numbers_make_the_same_document() -> None:
    whole = WorkflowSpec("w", steps=(StepSpec("a", "shell", timeout_s=30, resources={"cpu": 2}),), timeout_s=60)
    float_ = WorkflowSpec("w", steps=(StepSpec("a", "shell", timeout_s=30.0, resources={"cpu": 2.0}),), timeout_s=60.0)
    assert spec_to_bytes(whole) == spec_to_bytes(float_)
    assert b"30.0" not in spec_to_bytes(float_)


def test_plan_hash_covers_the_canonical_json() -> None:
    spec = WorkflowSpec("w", steps=(StepSpec("a", "shell", config={"b": "é", "a": 1}),))
    assert spec_to_bytes(spec) == canonical_json(spec_to_json(spec))
    assert compute_plan_hash(spec_to_json(spec)) == hashlib.sha256(spec_to_bytes(spec)).hexdigest()


def test_retry_omits_defaults() -> None:
    spec = WorkflowSpec("w", steps=(StepSpec("a", "shell", retry=RetryConfig(max_attempts=4, base_delay=2.0)),))
    assert spec_to_json(spec)["steps"][0]["retry"] == {"max_attempts": 4, "base_delay": 2}
    assert read_step(retry={}).retry == RetryConfig()


def get_problems(document: object) -> list[str]:
    with pytest.raises(InvalidWorkflow) as caught:
        spec_from_json(document)
    assert caught.value.exit_code == 65
    return caught.value.message.splitlines()


@pytest.mark.parametrize("document", [None, 3, [], "x"])
def test_rejects_non_objects(document: object) -> None:
    assert get_problems(document) == ["a workflow must be an object"]


BAD_HEADS: list[tuple[dict[str, Any], str]] = [
    ({"schema": "coterie.workflow/2"}, "schema must be coterie.workflow/1"),
    ({"id": "1a"}, "id must be at most 100 letters, digits, '_' or '-', starting with a letter or '_'"),
    ({"stepz": []}, "unknown key 'stepz' in a workflow; did you mean 'steps'?"),
    ({"steps": {}}, "steps must be a list of at most 1000000 steps"),
    ({"steps": [3]}, "steps[0] must be an object"),
    ({"inputs": 3}, "inputs must be a list of at most 1000 inputs"),
    ({"inputs": [3]}, "inputs[0] must be an object"),
    ({"inputs": [{}]}, "inputs[0]: name is missing"),
    ({"inputs": [{"name": "a", "type": "date"}]}, "inputs[0]: type must be one of string, number, integer"),
    ({"inputs": [{"name": "a", "options": 1}]}, "inputs[0]: options must be a list of at most 10000 values"),
    ({"max_parallel": -1}, "max_parallel must be an integer from 0 to 1000000"),
    ({"fail_fast": 1}, "fail_fast must be true or false"),
    ({"timeout_s": True}, "timeout_s must be a number from 0 to 1e+09"),
    ({"outputs": {"a": 1}}, "outputs must be an object in which 'a' is a string of at most 1048576 characters"),
    ({"variables": {"a": float("nan")}}, "variables must be valid JSON, without NaN or infinity"),
    ({"variables": {"a": "\ud800"}}, "variables must be text that can be encoded as UTF-8"),
    ({"variables": {"\ud800": 1}}, "variables must be an object with string keys"),
    ({"variables": {"a": {1}}}, "variables must be valid JSON (null, booleans"),
]


@pytest.mark.parametrize(("change", "line"), BAD_HEADS)
def test_rejects_malformed_top_level_fields(change: Mapping[str, object], line: str) -> None:
    assert any(reported.startswith(line) for reported in get_problems({**HEAD, **change}))


BAD_STEPS: list[tuple[dict[str, Any], str]] = [
    ({"id": "a b"}, "steps[1]: id must be at most 100 letters, digits"),
    ({"id": None}, "steps[1]: id must be at most 100 letters, digits"),
    ({"id": "x" * 101}, "steps[1]: id must be at most 100 letters, digits"),
    ({"type": ""}, "step 'b': type must be the name of a step type"),
    ({"nedds": ["a"]}, "step 'b': unknown key 'nedds'; did you mean 'needs'?"),
    ({"needs": "a"}, "step 'b': needs must be a list of at most 1000000 strings"),
    ({"needs": [1]}, "step 'b': needs must be a string of at most"),
    ({"config": []}, "step 'b': config must be an object"),
    ({"config": {"a": float("inf")}}, "step 'b': config must be valid JSON, without NaN or infinity"),
    ({"merge": "some"}, "step 'b': merge must be one of none-failed, all, any, first, ended"),
    ({"arms": {"a": 1}}, "step 'b': arms must be an object in which 'a' is a string"),
    ({"retry": 3}, "step 'b': retry must be an object"),
    (
        {"retry": {"max_atempts": 3}},
        "step 'b': retry must be an object without the unknown key 'max_atempts'; did you mean",
    ),
    ({"retry": {"max_attempts": 0}}, "step 'b': retry must be a valid retry policy: max_attempts"),
    ({"retry": {"retryable_errors": "timeout"}}, "step 'b': retry must be a list of at most"),
    ({"timeout_s": -1}, "step 'b': timeout_s must be a number from 0 to 1e+09"),
    ({"queue_timeout_s": "5"}, "step 'b': queue_timeout_s must be a number from 0 to 1e+09"),
    ({"priority": None}, "step 'b': priority must be a number from 0 to 1e+06"),
    ({"resources": {"cpu": -1}}, "step 'b': resources must be an object in which 'cpu' is a number from 0"),
    ({"tolerated": 0}, "step 'b': tolerated must be true or false"),
    ({"name": "x" * 1001}, "step 'b': name must be a string of at most 1000 characters"),
    ({"compensate": []}, "step 'b': compensate must be a step"),
    ({"compensate": {"id": "u"}}, "step 'u': type is missing"),
    (
        {"compensate": {"id": "u", "type": "x", "compensate": {"id": "v", "type": "x"}}},
        "step 'u': compensate must be a step without a compensation of its own",
    ),
]


@pytest.mark.parametrize(("change", "line"), BAD_STEPS)
def test_rejects_malformed_steps(change: Mapping[str, object], line: str) -> None:
    rows = [{"id": "a", "type": "shell"}, {"id": "b", "type": "shell", **change}]
    assert any(reported.startswith(line) for reported in get_problems({**HEAD, "steps": rows}))


def test_reports_all_problems_up_to_a_limit() -> None:
    rows: list[dict[str, object]] = [{"id": f"s{number}", "type": "x", "timeout_s": -1} for number in range(150)]
    reported = get_problems({"id": 1, "steps": rows})
    assert reported[:2] == ["schema must be coterie.workflow/1", reported[1]]
    assert reported[1].startswith("id must be")
    assert len(reported) == PROBLEMS_MAX + 1
    assert reported[-1] == "… and 52 more problems"


def test_reports_missing_fields() -> None:
    assert get_problems({"schema": HEAD["schema"], "steps": [{"type": "x"}, {"id": "b"}]}) == [
        "id is missing",
        "steps[0]: id is missing",
        "step 'b': type is missing",
    ]


def test_rejects_deeply_nested_values() -> None:
    value: object = 1
    for _ in range(DEPTH_MAX):
        value = [value]
    (reported,) = get_problems({**HEAD, "variables": {"a": value}})
    assert reported == f"variables must be nested at most {DEPTH_MAX} levels deep"


def test_non_json_config_is_reported_with_its_step() -> None:
    spec = WorkflowSpec("w", steps=(StepSpec("ok", "x"), StepSpec("bad", "x", config={"a": object()}, line=4)))
    with pytest.raises(InvalidSpec) as caught:
        spec_to_bytes(spec)
    assert caught.value.message.startswith("4:0: step 'bad': its configuration must be valid JSON")
    with pytest.raises(InvalidSpec, match="variables, inputs and outputs must be valid JSON"):
        spec_to_bytes(WorkflowSpec("w", variables={"a": float("nan")}))


def read_step(**overrides: object) -> StepSpec:
    return spec_from_json({**HEAD, "steps": [{"id": "a", "type": "shell", **overrides}]}).steps[0]


def test_parsed_step_behaves_like_a_constructed_one() -> None:
    created = StepSpec("a", "shell", name="A")
    assert created == read_step(name="A")
    assert read_step(name="A") == created
    assert read_step(name="A") == read_step(name="A")
    assert read_step(name="A") != read_step()
    assert repr(read_step(name="A")) == repr(created)
    assert pickle.loads(pickle.dumps(read_step(name="A"))) == created
    assert copy.deepcopy(read_step(name="A")) == created
    read = read_step(name="A")
    assert isinstance(read, StepSpec)
    assert (read.name, read.retry, read.priority, type(read)) == ("A", created.retry, 3.0, StepSpec)
    assert not hasattr(read_step(), "no_such_field")
