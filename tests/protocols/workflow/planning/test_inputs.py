"""The typed inputs of workflow_dispatch."""

import pytest

from coterie_protocols.errors import UserError
from coterie_protocols.workflow.model import InputSpec
from coterie_protocols.workflow.planning.inputs import resolve_inputs

SPECS = {
    "Name": InputSpec(required=True),
    "debug": InputSpec("boolean", default="false"),
    "count": InputSpec("number"),
    "level": InputSpec("choice", options=("low", "high")),
    "place": InputSpec("environment"),
}


def test_values_get_their_types_and_defaults() -> None:
    raw_inputs = {"name": "x", "DEBUG": "True", "count": "2.50"}
    assert resolve_inputs(SPECS, raw_inputs) == {"Name": "x", "debug": True, "count": 2.5, "level": "low", "place": ""}


def test_plan_can_be_inspected_without_inputs() -> None:
    assert resolve_inputs(SPECS, {}, require=False)["Name"] == ""


@pytest.mark.parametrize(
    ("raw_inputs", "message"),
    [
        ({}, "the input 'Name' is required"),
        ({"name": "x", "other": "1"}, "the workflow has no input 'other'; its inputs are Name, debug"),
        ({"name": "x", "debug": "yes"}, "'debug' must be true or false, not 'yes'"),
        ({"name": "x", "count": "many"}, "'count' must be a number, not 'many'"),
        ({"name": "x", "count": ""}, "'count' must be a number"),
        ({"name": "x", "level": "High"}, "'level' must be one of low, high, not 'High'"),
    ],
)
def test_invalid_inputs_are_reported_with_a_hint(raw_inputs: dict[str, str], message: str) -> None:
    with pytest.raises(UserError, match=message) as caught:
        resolve_inputs(SPECS, raw_inputs)
    assert "--input" in caught.value.hint
