import pytest

from coterie.formats.log_lines import extract_step_lines

START, END = "2026-01-01T00:00:00.000Z", "2026-01-01T00:00:01.000Z"


@pytest.mark.parametrize("following", [["##[group]Upload", "with:", "  path: out"], ["Skipped Upload: false"]])
def test_output_excludes_a_step_that_begins_in_the_same_millisecond(following: list[str]) -> None:
    output = ["##[group]Details", "no such module", "##[endgroup]", "##[error]exit code 1"]
    log = [f"{START} ##[group]Run test", f"{START} ##[endgroup]", *(f"{END} {text}" for text in (*output, *following))]
    assert extract_step_lines(log, START, END) == output
