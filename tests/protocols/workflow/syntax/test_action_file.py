"""Tests for the errors in action files."""

import pytest

from coterie_protocols.workflow.diagnostics import UnplannableWorkflow
from coterie_protocols.workflow.syntax.action_file import read_action_untrusted


@pytest.mark.parametrize(
    ("text", "key"), [("runs: {Using: composite, steps: []}", "using"), ("Runs: {using: node20, main: a.js}", "runs")]
)
def test_a_required_key_in_another_case_is_reported_as_missing(text: str, key: str) -> None:
    with pytest.raises(UnplannableWorkflow, match=f"Required property is missing: {key}"):
        read_action_untrusted("action.yml", text)
