"""Tests for the JSON Schema of workflow files and the example files."""

import json
import re
from pathlib import Path
from typing import Any

import pytest
from jsonschema import Draft202012Validator

from coterie.engine.files.file_model import SCHEMA_FILE, build_file_schema, render_schema
from coterie.engine.files.file_text import FileText
from coterie.engine.files.reader import read_workflow_file
from coterie.engine.steps.factory import BUILT_IN
from coterie.system.input_files import is_engine_file

EXAMPLES = Path(__file__).resolve().parents[3] / "config" / "examples"
FILES = sorted(path for path in EXAMPLES.glob("*.yml") if is_engine_file(path.read_text()))
VALIDATOR: Any = Draft202012Validator(build_file_schema())


def matches_schema(steps: Any, **head: Any) -> bool:
    valid: bool = VALIDATOR.is_valid({"coterie": 1, "steps": steps, **head})
    return valid


@pytest.mark.slow
def test_committed_schema_is_up_to_date() -> None:
    assert SCHEMA_FILE.read_text(encoding="utf-8") == render_schema(), "run: python -m coterie.engine.files.file_model"
    Draft202012Validator.check_schema(json.loads(render_schema()))


def test_there_are_examples() -> None:
    assert {"etl.yml", "approval.yml", "triage.yml"} <= {path.name for path in FILES}
    types = set(re.findall(r"type: (\w+)", "".join(path.read_text() for path in FILES)))
    assert types >= set(BUILT_IN) - {"workflow"}


@pytest.mark.parametrize("path", FILES, ids=lambda path: str(path.name))
def test_example_parses_and_matches_the_schema(path: Path) -> None:
    assert read_workflow_file(path).steps
    assert [error.message for error in VALIDATOR.iter_errors(FileText(path.read_text()).value)] == []


@pytest.mark.parametrize(
    "step",
    [
        {"type": "http", "url": "http://a", "timeout": "30s", "retry": 3},
        {"type": "http", "url": "http://a", "expect_status": "${{ inputs.status }}", "query": {"a": [1, "x"]}},
        {"type": "http", "url": "http://a", "method": "${{ inputs.method }}", "max_bytes": "1MB"},
        {"type": "map", "items": "${{ inputs.items }}", "step": {"type": "wait", "seconds": 1, "timeout": 5}},
        {"type": "conditional", "branches": [{"name": "a", "if": "true", "then": ["b"]}], "needs": ["x", "y"]},
        {"type": "output", "values": {}, "compensate": {"type": "output", "values": {}}, "resources": {"gpu": 1}},
        {"type": "workflow", "file": "a.yml"},
    ],
)
def test_valid_steps_match_the_schema(step: Any) -> None:
    assert matches_schema({"a": step})


@pytest.mark.parametrize(
    "step",
    [
        {},
        {"type": "htpp"},
        {"type": "http"},
        {"type": "http", "url": "http://a", "urll": "x"},
        {"type": "http", "url": "http://a", "method": "FOO"},
        {"type": "http", "url": "http://a", "timeout": [1]},
        {"type": "map", "items": [], "step": {"type": "output", "values": {}, "needs": ["a"]}},
        {"type": "workflow", "document": {}},
        {"type": "output", "values": {}, "compensate": {"type": "output"}},
    ],
)
def test_invalid_steps_do_not_match_the_schema(step: Any) -> None:
    assert not matches_schema({"a": step})


def test_top_level_fields_are_validated() -> None:
    good: Any = {"a": {"type": "output", "values": {}}}
    assert matches_schema(good, name="x", inputs={"u": {"type": "string"}, "v": None}, timeout="1h")
    assert not matches_schema(good, nmae="x")
    assert not matches_schema({})
    assert not VALIDATOR.is_valid({"steps": good})
    assert not VALIDATOR.is_valid({"coterie": 2, "steps": good})
