"""Tests that logs printed in blocks look the same as logs printed line by line."""

import io
import itertools
import json
import sys

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coterie.cli.render.log_blocks import LINE_BYTES_MAX, make_log_printer, split_blocks, split_lines

TIME = "2026-11-21T12:00:01.000Z"
LOG = f"{TIME} ##[group]Run make\n{TIME} make\n{TIME} ##[endgroup]\n{TIME} \n{TIME} ##[error]no rule\nno time"


def print_log(capsys: pytest.CaptureFixture[str], lines: str, **overrides: bool | int) -> list[str]:
    options = {"as_json": False, "timestamps": False, "width": 0} | overrides
    make_log_printer("r", bool(options["as_json"]), bool(options["timestamps"]), int(options["width"]))("it", lines)
    return capsys.readouterr().out.splitlines()


def test_a_block_is_shown_line_by_line(capsys: pytest.CaptureFixture[str]) -> None:
    assert print_log(capsys, LOG) == ["▸ Run make", "make", "", "error: no rule", "no time"]
    assert print_log(capsys, LOG, width=3)[1:4] == ["it  | make", "it  | ", "it  | error: no rule"]
    assert print_log(capsys, LOG, timestamps=True)[2:] == [f"{TIME} ", f"{TIME} error: no rule", "no time"]
    assert print_log(capsys, f"{TIME} ##[endgroup]") == []
    assert print_log(capsys, f"{TIME} ") == [""]


def test_as_json_each_line_is_an_object(capsys: pytest.CaptureFixture[str]) -> None:
    odd = '","x":"1234T"5678901234Z "}'
    records = [json.loads(line) for line in print_log(capsys, f"{LOG}\n{odd}", as_json=True)]
    assert len(records) == 7
    assert records[1] == {"schema": "coterie.log/1", "run": "r", "job": "it", "time": TIME, "line": "make"}
    assert (records[5]["time"], records[5]["line"]) == (None, "no time")
    assert all(record.keys() == records[0].keys() for record in records)


def test_a_block_is_written_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    class Counting(io.StringIO):
        flushed = 0

        def flush(self) -> None:
            self.flushed += 1

    out = Counting()
    monkeypatch.setattr(sys, "stdout", out)
    make_log_printer("r", False, False, 5)("it", "\n".join([f"{TIME} line"] * 1000))
    assert (out.flushed, out.getvalue()) == (1, "it    | line\n" * 1000)


@given(st.binary(max_size=60), st.lists(st.integers(0, 60), max_size=5))
def test_lines_do_not_depend_on_chunk_boundaries(log: bytes, cuts: list[int]) -> None:
    log = log.replace(b"a", b"\n")
    offsets = [0, *sorted(cuts), len(log)]
    chunks = [log[begin:end] for begin, end in itertools.pairwise(offsets)]
    assert "\n".join(split_lines(chunks)) == log.removesuffix(b"\n").decode(errors="replace")
    for offset, block in split_blocks(chunks):
        assert log[:offset].removesuffix(b"\n").decode(errors="replace").endswith(block)


def test_unterminated_line_uses_bounded_memory() -> None:
    blocks = list(split_blocks([b"x" * 1000] * 1000))
    assert sum(len(block) for _, block in blocks) == blocks[-1][0] == 1_000_000
    assert max(len(block) for _, block in blocks) <= LINE_BYTES_MAX + 1000
