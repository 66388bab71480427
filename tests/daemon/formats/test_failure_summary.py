"""Tests for the selection of the line that explains a failure."""

import pytest

from coterie.formats.failure_summary import TAIL_CHARS_MAX, OutputTail, explain_exit_code, summarize_failure

PUSH_FAILED = "error: failed to push some refs to 'https://forge.test/acme/app'"


@pytest.mark.parametrize(
    ("output", "summary"),
    [
        ("error: noise\n>  assert a == b\n\x1b[31mE       assert 4 == 5\x1b[0m\n1 failed in 0.1s", "assert 4 == 5"),
        ("--- FAIL: TestSum (0.00s)\n    sum_test.go:9: got 5\nFAIL", "sum_test.go:9: got 5"),
        ("assertion `left == right` failed\nerror: test failed", "assertion `left == right` failed"),
        ("a.c:3:1: error: expected ';'\nmake: *** [all] Error 1", "a.c:3:1: error: expected ';'"),
        ("checking\nthe total is wrong\n======\n##[error]Process completed with exit code 1.", "the total is wrong"),
        ("##[error]Process completed with exit code 1.", ""),
        ("a\ngit: 'lfs' is unknown\n\nThe most similar commands are\n\tlog\n\tls", "git: 'lfs' is unknown"),
        ("go biuld: unknown command\nRun 'go help' for usage.", "go biuld: unknown command"),
        (f" ! [remote rejected] a -> a (stopped a loop)\n{PUSH_FAILED}", "[remote rejected] a -> a (stopped a loop)"),
        (f" ! [rejected]  a -> a (fetch first)\n{PUSH_FAILED}\nhint: pull", "[rejected]  a -> a (fetch first)"),
        (f"remote: error: GH006\n ! [remote rejected] a -> a (declined)\n{PUSH_FAILED}", "remote: error: GH006"),
        ("no such target\nDid you mean this?\n  all\nthe total is wrong", "the total is wrong"),
    ],
)
def test_selects_the_most_specific_line(output: str, summary: str) -> None:
    assert summarize_failure(output.split("\n")) == summary


def test_replaces_only_an_exit_code() -> None:
    assert explain_exit_code("step 'a': Process completed with exit code 1.", r"\1") == r"step 'a': \1"
    assert explain_exit_code("exit code 1", "") == "exit code 1"
    assert explain_exit_code("the step timed out", "last line") == "the step timed out"


def test_tail_drops_only_whole_writes() -> None:
    tail, long_line = OutputTail(), "x" * 2 * TAIL_CHARS_MAX
    for text in ("first", long_line, "a\nb"):
        tail.add(text)
    assert tail.list_lines() == [long_line, "a", "b"]
    tail.add(long_line)
    assert tail.list_lines() == [long_line]
