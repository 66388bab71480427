"""Tests reading user-supplied files and detecting engine workflow files."""

from pathlib import Path

import pytest

from coterie.system.input_files import is_engine_file, parse_json_file, read_workflow_bytes
from coterie_protocols.errors import UserError


@pytest.mark.parametrize("content", [b"{", b"\xff", b'{"a": NaN}', b"[1e999]", b'"\\ud800"', b"[" * 100_000])
def test_rejects_invalid_json(content: bytes) -> None:
    with pytest.raises(UserError, match=r"event\.json is not valid JSON"):
        parse_json_file(Path("event.json"), content)


@pytest.mark.parametrize(
    "text",
    [
        "coterie: 1\nsteps: {}",
        "# a comment\n---\nname: x\ncoterie : 1\n",
        "\ufeffcoterie: 1",
        '"coterie": 1',
        "coterie:",
        '{"coterie": 1}',
        '\n {"name": "x", "id": "y",\n "coterie": 1}',
        '{\n"coterie": 1, "steps": {"a": []}}',
        "{coterie: 1, steps: {a: {type: shell, run: ls}}}",
        "# a comment\n--- {id: x, 'coterie': 1}",
    ],
)
def test_detects_engine_files(text: str) -> None:
    assert is_engine_file(text)


@pytest.mark.parametrize(
    "text",
    [
        "",
        "name: coterie\non: push\njobs:\n  coterie: 1\n",
        "on: push\njobs: {a: {runs-on: coterie}}",
        "coteries: 1",
        "x: |\n  coterie: 1",
        '{"on": "push", "jobs": {"a": {"coterie": 1}}}',
        '{"name": "coterie", "x": [{"coterie": 1}]}',
        "# coterie: 1",
        "{on: push, jobs: {coterie: 1}}",
        "\x00\x01",
    ],
)
def test_other_files_are_not_engine_files(text: str) -> None:
    assert not is_engine_file(text)


@pytest.mark.parametrize(
    ("name", "hint"), [("tests.yml", "did you mean: tests.yaml"), ("publish", "available: tests.yaml, ci.yml")]
)
def test_missing_workflow_hint_lists_existing_ones(name: str, hint: str, tmp_path: Path) -> None:
    (tmp_path / "tests.yaml").touch()
    (directory := tmp_path / ".github" / "workflows").mkdir(parents=True)
    (directory / "ci.yml").touch()
    with pytest.raises(UserError) as caught:
        read_workflow_bytes(tmp_path / name)
    assert caught.value.hint == hint


def test_directory_gets_no_spelling_suggestion(tmp_path: Path) -> None:
    with pytest.raises(UserError, match="Is a directory") as caught:
        read_workflow_bytes(tmp_path)
    assert "did you mean" not in caught.value.hint


def test_python_program_is_rejected_with_a_hint(tmp_path: Path) -> None:
    (tmp_path / "etl.py").write_text("from coterie import workflow\n")
    with pytest.raises(UserError, match="is a Python program") as caught:
        read_workflow_bytes(tmp_path / "etl.py")
    assert f"python {tmp_path}/etl.py" in caught.value.hint
