"""Tests that an extra argument produces a hint about the intended option."""

import pytest

from support.cli_runner import run_command


@pytest.mark.parametrize(
    ("typed", "option"),
    [
        ("workflow run ci.yml test", "--job JOB"),
        ("workflow submit ci.yml push", "--event EVENT"),
        ("workflow register ci.yml nightly", "--name NAME"),
        ("blob get CID built.zip", "-o FILE"),
        ("repository watch . main", "--branch PATTERN"),
        ("init office", "--name office"),
        ("variable set GREETING good morning", "'good morning'"),
    ],
)
def test_extra_argument_suggests_the_option(capsys: pytest.CaptureFixture[str], typed: str, option: str) -> None:
    result = run_command(capsys, *typed.split())
    assert (result.code, option in result.err) == (2, True), result.err
