"""Tests for workflow files that include other workflow files."""

from pathlib import Path

import pytest

from coterie.engine.files.reader import read_workflow_file
from coterie.engine.planning.spec_document import spec_from_json
from coterie.engine.planning.spec_values import InvalidSpec


def make_file(text: str) -> str:
    """Return the text of a workflow file with the given steps."""
    return "coterie: 1\nsteps:\n" + text


def test_file_can_include_another_file(tmp_path: Path) -> None:
    (tmp_path / "sub").mkdir()
    (tmp_path / "sub" / "inner.yml").write_text(make_file("  x: {type: output, values: {n: 1}}\n"))
    (tmp_path / "main.yml").write_text(make_file("  a: {type: workflow, file: sub/inner.yml, inputs: {n: 5}}\n"))
    config = read_workflow_file(tmp_path / "main.yml").steps[0].config
    assert config["inputs"] == {"n": 5}
    assert "file" not in config
    inner = spec_from_json(config["document"])
    assert (inner.id, inner.steps[0].config) == ("inner", {"values": {"n": 1}})


@pytest.mark.parametrize(
    ("inner", "problem"),
    [
        ("type: outputt", "main.yml:3:29: step 'a': inner.yml:3:13: step 'x': unknown step type 'outputt'"),
        (
            "type: workflow, file: main.yml",
            "inner.yml:3:29: step 'x': circular include: main.yml -> inner.yml -> main.yml",
        ),
        ("type: workflow, file: ../secret.yml", "included file '../secret.yml' is outside the workflow's directory"),
        ("type: workflow, file: /etc/passwd", "included file '/etc/passwd' is outside the workflow's directory"),
        ("type: workflow, file: gone.yml", "step 'x': cannot read gone.yml: No such file or directory"),
    ],
)
def test_error_in_included_file_is_reported_with_its_location(tmp_path: Path, inner: str, problem: str) -> None:
    (tmp_path / "main.yml").write_text(make_file("  a: {type: workflow, file: inner.yml}\n"))
    (tmp_path / "inner.yml").write_text(make_file(f"  x: {{{inner}}}\n"))
    with pytest.raises(InvalidSpec) as caught:
        read_workflow_file(tmp_path / "main.yml")
    assert problem in caught.value.message
    assert len(caught.value.problems) == 1


def test_include_depth_is_limited(tmp_path: Path) -> None:
    for n in range(12):
        (tmp_path / f"f{n}.yml").write_text(make_file(f"  a: {{type: workflow, file: f{n + 1}.yml}}\n"))
    with pytest.raises(InvalidSpec, match="includes are nested more than 10 files deep"):
        read_workflow_file(tmp_path / "f0.yml")
