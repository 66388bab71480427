"""Tests for `input` steps."""

from collections.abc import Mapping
from typing import Any

import pytest

from coterie.engine.failures import Classifier, ValidationFailure
from coterie.engine.model import Json, StepSpec
from coterie.engine.steps.factory import StepExecutorFactory
from coterie.engine.steps.schema_errors import find_schema_errors
from support.step_harness import BACKENDS, StepHarness, run_with_step_harness

FIELDS: list[Json] = [
    {"name": "who", "label": "Your name", "required": True, "min": 1, "max": 20},
    {"name": "why", "type": "text"},
    {"name": "how_many", "type": "integer", "default": 3, "min": 1, "max": 9},
    {"name": "ratio", "type": "number"},
    {"name": "sure", "type": "boolean", "default": False},
    {"name": "env", "type": "choice", "options": ["test", "live"], "default": "test"},
]


def ask(config: Mapping[str, Json], *answers: Json | Exception, backend: str = "trio") -> tuple[Any, Any]:
    """Run an `input` step, and return its result and the form and deadline of its last prompt."""

    async def scenario(stage: StepHarness) -> tuple[Any, Any]:
        stage.services.answers = list(answers)
        result = await stage.execute("input", {"fields": FIELDS, **config})
        return result, stage.services.forms[-1]

    return run_with_step_harness(scenario, backend, results={"fetch": {"names": ["a", "b"]}})


@pytest.mark.parametrize("backend", BACKENDS)
def test_omitted_fields_get_their_defaults(backend: str) -> None:
    result, _ = ask({}, {"who": "Ada", "env": "live"}, backend=backend)
    assert result == {"who": "Ada", "why": None, "how_many": 3, "ratio": None, "sure": False, "env": "live"}


def test_the_form_is_a_json_schema() -> None:
    _, (form, deadline_s) = ask({"prompt": "Release?", "deadline": "1d"}, {"who": "Ada"})
    assert deadline_s == 86_400
    assert form["title"] == "Release?"
    assert form["required"] == ["who"]
    assert form["properties"]["who"] == {"title": "Your name", "type": "string", "minLength": 1, "maxLength": 20}
    assert form["properties"]["why"] == {"title": "why", "type": "string", "format": "multiline"}
    assert form["properties"]["env"] == {"title": "env", "default": "test", "enum": ["test", "live"]}
    assert find_schema_errors(form, {"who": "Ada", "how_many": 9, "ratio": 0.5, "sure": True}) == []
    paths = {error["path"] for error in find_schema_errors(form, {"who": "", "how_many": 10, "env": "x"})}
    assert paths == {"who", "how_many", "env"}
    assert find_schema_errors(form, {"who": "Ada", "more": 1})


def test_options_can_come_from_other_steps() -> None:
    field = {"name": "which", "type": "choice", "options": "${{ steps.fetch.result.names }}"}
    _, (form, _) = ask({"fields": [field]}, {})
    assert form["properties"]["which"]["enum"] == ["a", "b"]


def test_at_the_deadline_the_defaults_are_taken_or_the_step_fails() -> None:
    fields = FIELDS[1:]
    result, _ = ask({"fields": fields, "deadline": 1, "on_deadline": "default"}, TimeoutError())
    assert result["how_many"] == 3
    with pytest.raises(ValidationFailure, match="no answer was received within 60 s") as caught:
        ask({"deadline": "1m"}, TimeoutError())
    assert Classifier().classify(caught.value, 0.0).error_class == "validation"


@pytest.mark.parametrize(
    ("config", "problem"),
    [
        ({"fields": []}, "'fields': List should have at least 1 item"),
        ({"on_deadline": "default"}, "'on_deadline' requires 'deadline'"),
        ({"on_deadline": "default", "deadline": 1}, "required field 'who' needs a default for 'on_deadline"),
        ({"fields": [FIELDS[0], FIELDS[0]]}, "duplicate field name 'who'"),
        ({"fields": [{"name": "a", "type": "choice"}]}, "'fields[0]': a choice field requires 'options'"),
        ({"fields": [{"name": "a", "options": [1]}]}, "'fields[0]': only a choice field can have 'options'"),
        ({"fields": [{"name": "a", "min": 2, "max": 1}]}, "'fields[0]': 'min' is greater than 'max'"),
        ({"fields": [{"name": "a", "type": "integer", "default": "x"}]}, "'fields[0]': 'default' is invalid: "),
        ({"fields": [{"name": "a b"}]}, "'fields[0].name' should match"),
        ({"fields": [{"name": "a", "type": "date"}]}, "'fields[0].type' should be 'string', 'text', 'number'"),
    ],
)
def test_rejects_invalid_config(config: Mapping[str, Json], problem: str) -> None:
    reported = StepExecutorFactory.check_step(StepSpec("it", "input", config={"fields": FIELDS, **config}))
    assert len(reported) == 1
    assert reported[0].startswith(problem)
