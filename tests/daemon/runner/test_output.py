"""Whatever a step writes, the log has all of it, once, in order, and none of its secrets."""

import hashlib
import os
from pathlib import Path

import pytest
import trio

from coterie.runner.output.logs import FileLogs
from coterie.sandbox import output_reader
from coterie.sandbox.output_reader import LINE_CHARS_MAX, OutputListener, OutputReader
from support.runner_harness import RUN, RunnerHarness, get_wall_ms, make_single_job_workflow

TIME_CHARS = len("2026-11-21T14:31:00.123Z ")


@pytest.fixture
def bench(tmp_path: Path) -> RunnerHarness:
    return RunnerHarness(tmp_path)


async def test_a_flood_of_lines_is_kept_whole_and_in_order(bench: RunnerHarness) -> None:
    logs = FileLogs(bench.directory / "logs", 10**9, get_wall_ms)
    task = bench.make_task(make_single_job_workflow("- run: seq 1 500000"))
    async with logs.open(RUN, "it", 1) as log:
        result = await bench.runner.run(task, log, lambda _: None, bench.store)
    assert result.status == "success"
    path = logs.find_finished(RUN, "it", 1)
    assert path is not None
    numbers = [text for line in path.read_text().splitlines() if (text := line[TIME_CHARS:]).isdigit()]
    expected = "\n".join(map(str, range(1, 500_001)))
    assert hashlib.sha256("\n".join(numbers).encode()).digest() == hashlib.sha256(expected.encode()).digest()


async def test_both_streams_come_in_the_order_in_which_they_were_written(bench: RunnerHarness) -> None:
    script = "for i in $(seq 200); do echo out $i; echo err $i >&2; done; printf 'without an end'"
    await bench.run_steps(f"- run: {script}")
    said = [line for line in bench.log.lines if line.startswith(("out ", "err "))]
    assert said == [f"{stream} {number}" for number in range(1, 201) for stream in ("out", "err")]
    assert "without an end" in bench.log.lines


async def test_binary_garbage_is_text_in_the_log(bench: RunnerHarness) -> None:
    script = r"printf 'a\0b\377\376c\r\nd\re\n::err\377or::x\n'; head -c 200000 /dev/urandom; echo; echo alive"
    result = await bench.run_steps(f"- run: |\n    {script}")
    assert result.status == "success", result.reason
    at = bench.log.lines.index("a\0b\ufffd\ufffdc")
    assert bench.log.lines[at + 1 : at + 4] == ["d", "e", "::err\ufffdor::x"]
    assert "alive" in bench.log.lines


async def test_a_secret_in_a_line_of_any_length_is_hidden(bench: RunnerHarness) -> None:
    before = LINE_CHARS_MAX - 5
    steps = f"""
- run: |
    echo ::add-mask::s3cr3t-value
    head -c {before} /dev/zero | tr '\\0' x
    printf s3cr3t-value
    head -c 10 /dev/zero | tr '\\0' y; echo
"""
    await bench.run_steps(steps)
    long = next(number for number, line in enumerate(bench.log.lines) if line.startswith("xxx"))
    assert "".join(bench.log.lines[long : long + 2]) == "x" * before + "***" + "y" * 10


async def test_a_command_may_bring_a_whole_output(bench: RunnerHarness) -> None:
    steps = """
- id: a
  run: echo "::set-output name=big::$(head -c 200000 /dev/zero | tr '\\0' z)"
- run: |
    cat <<'EOF' | wc -c
    ${{ steps.a.outputs.big }}
    EOF
"""
    result = await bench.run_steps(steps)
    assert result.status == "success", result.reason
    assert "200001" in bench.log.lines


async def test_others_have_their_turn_between_lines_that_take_long(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(output_reader, "TIME_SLICE_S", 0.0)
    reading, writing = os.pipe()
    os.write(writing, b"line\n" * 100)
    os.close(writing)
    seen: list[str] = []
    output = OutputReader(reading, OutputListener(seen.append))

    async def other() -> None:
        while not output.is_closed:
            seen.append("other")
            await trio.lowlevel.checkpoint()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(other)
        await output.read()
    assert "line line line" not in " ".join(seen)  # trio chooses who of two comes first
    assert seen.count("line") == 100
