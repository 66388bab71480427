"""Checks that GitHub's test workflows parse as they do on GitHub, including the error messages."""

import json
import re
from typing import Any, cast

import pytest

from conformance.adapter import parse
from conformance.shared_data import CONFORMANCE_DIR, list_data_files, needs_shared_data
from coterie_protocols.workflow.syntax.parser import parse_workflow_untrusted

pytestmark = needs_shared_data

NOT_LOCAL = re.compile("permissions-not-allowed|max-result-size|max-file-size|max-job-limit")
"""Rules that apply only to GitHub's tokens and size limits."""
OBSOLETE_CASES = {"errors-anchor-tag.yml"}
"""Cases that no longer apply on GitHub, which has supported anchors since September 2025."""

EDITOR_ONLY_ERRORS = {"events-single-invalid.yml", "events-single-invalid-config.yml"}
"""Cases that GitHub's editor rejects but its servers run. Coterie runs them and reports the error as a warning."""


def read_case(name: str) -> tuple[str, dict[str, str], Any]:
    """Return a case's workflow, the reusable workflows that it calls, and the expected result."""
    text = (CONFORMANCE_DIR / name).read_bytes().decode()
    _, workflow, *files, expected = re.split(r"\r?\n---\r?\n", text)
    return workflow, dict(zip(files[::2], files[1::2], strict=True)), json.loads(expected)


def unwrap_literal(value: Any) -> Any:
    """Return the text of a value that may be wrapped in a typed token."""
    if not isinstance(value, dict):
        return value
    token = cast(dict[str, Any], value)
    return token.get("lit", token.get("expr"))


def summarize_jobs(jobs: list[dict[str, Any]]) -> list[dict[str, Any]]:
    return [
        {
            "id": unwrap_literal(job["id"]),
            "needs": [unwrap_literal(need) for need in job.get("needs", [])],
            "if": unwrap_literal(job.get("if")),
            "steps": [{"id": step.get("id"), "if": unwrap_literal(step.get("if"))} for step in job.get("steps", [])],
        }
        for job in jobs
    ]


@pytest.mark.parametrize("name", [name for name in list_data_files("reader/*.yml") if not NOT_LOCAL.search(name)])
def test_parse_result_matches_github(name: str) -> None:
    file_name = name.removeprefix("reader/")
    text, files, expected = read_case(name)
    actual: Any = parse(".github/workflows/" + file_name, text, files)
    errors = actual.get("errors", [])
    if file_name in EDITOR_ONLY_ERRORS:
        assert errors == []
        errors = actual["warnings"]
    if file_name in OBSOLETE_CASES:
        assert errors == []
        return
    # GitHub rejects an unknown key. Coterie only warns, because the key may be newer than this release.
    # A repeated warning is reported only once, so its position is not compared.
    warnings = {problem.message for problem in parse_workflow_untrusted(text)[1].problems}
    for error in expected.get("errors", []):
        message = error["Message"].split(": ", 1)[-1]
        is_warning = f"{message.rpartition('): ')[2]}: it is not recognized and has no effect" in warnings
        assert is_warning or any(message in actual_error for actual_error in errors), errors
    if not expected.get("errors"):
        assert errors == []
        assert summarize_jobs(actual["jobs"]) == summarize_jobs(expected["jobs"])
