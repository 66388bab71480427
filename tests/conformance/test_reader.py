"""GitHub's own workflow files: whatever they hold, ours reads them as GitHub does, down to the words of its errors."""

import json
import re
from typing import Any, cast

import pytest

from conformance.adapter import parse
from conformance.shared_data import CONFORMANCE_DIR, list_data_files, needs_shared_data

pytestmark = needs_shared_data

NOT_LOCAL = re.compile("permissions-not-allowed|max-result-size|max-file-size|max-job-limit")
"""Rules that have no meaning without GitHub's tokens and its limits of size."""
GIVEN_UP = {"errors-anchor-tag.yml"}
"""Cases that GitHub itself no longer holds to: it reads anchors since September 2025."""

EDITORS_ALONE = {"events-single-invalid.yml", "events-single-invalid-config.yml"}
"""Cases of which GitHub's editor complains while its servers run the file: we run it too, and warn in these words."""


def read(name: str) -> tuple[str, dict[str, str], Any]:
    """The workflow of a case, the reusable ones that it calls, and what GitHub says of it."""
    text = (CONFORMANCE_DIR / name).read_bytes().decode()
    _, workflow, *files, expected = re.split(r"\r?\n---\r?\n", text)
    return workflow, dict(zip(files[::2], files[1::2], strict=True)), json.loads(expected)


def literal(value: Any) -> Any:
    """The text of a value that the data gives with or without its kind."""
    if not isinstance(value, dict):
        return value
    known = cast(dict[str, Any], value)
    return known.get("lit", known.get("expr"))


def listed(jobs: list[dict[str, Any]]) -> list[dict[str, Any]]:
    return [
        {
            "id": literal(job["id"]),
            "needs": [literal(need) for need in job.get("needs", [])],
            "if": literal(job.get("if")),
            "steps": [{"id": step.get("id"), "if": literal(step.get("if"))} for step in job.get("steps", [])],
        }
        for job in jobs
    ]


@pytest.mark.parametrize("name", [name for name in list_data_files("reader/*.yml") if not NOT_LOCAL.search(name)])
def test_a_file_is_read_as_github_reads_it(name: str) -> None:
    short = name.removeprefix("reader/")
    text, files, expected = read(name)
    got: Any = parse(".github/workflows/" + short, text, files)
    errors = got.get("errors", [])
    if short in EDITORS_ALONE:
        assert errors == []
        errors = got["warnings"]
    if short in GIVEN_UP:
        assert errors == []
        return
    for error in expected.get("errors", []):
        message = error["Message"].split(": ", 1)[-1]
        assert any(message in one for one in errors), errors
    if not expected.get("errors"):
        assert errors == []
        assert listed(got["jobs"]) == listed(expected["jobs"])
