"""Tests that the log contains all step output exactly once, in order, with secrets masked."""

import hashlib
import os
from pathlib import Path

import pytest
import trio

from coterie.actions.runner.output.logs import FileLogs
from coterie.sandbox import output_reader
from coterie.sandbox.output_reader import LINE_CHARS_MAX, OutputListener, OutputReader
from support.runner_harness import RUN, RunnerHarness, get_wall_ms, make_single_job_workflow

TIME_CHARS = len("2026-11-21T14:31:00.123Z ")


@pytest.fixture
def harness(tmp_path: Path) -> RunnerHarness:
    return RunnerHarness(tmp_path)


@pytest.mark.slow
async def test_large_output_is_complete_and_ordered(harness: RunnerHarness) -> None:
    logs = FileLogs(harness.directory / "logs", 10**9, get_wall_ms)
    task = harness.make_task(make_single_job_workflow("- run: seq 1 500000"))
    async with logs.open(RUN, "it", 1) as log:
        result = await harness.runner.run(task, log, lambda _: None, harness.store)
    assert result.status == "success"
    path = logs.find_finished(RUN, "it", 1)
    assert path is not None
    numbers = [text for line in path.read_text().splitlines() if (text := line[TIME_CHARS:]).isdigit()]
    expected = "\n".join(map(str, range(1, 500_001)))
    assert hashlib.sha256("\n".join(numbers).encode()).digest() == hashlib.sha256(expected.encode()).digest()


async def test_stdout_and_stderr_keep_their_relative_order(harness: RunnerHarness) -> None:
    script = "for i in $(seq 200); do echo out $i; echo err $i >&2; done; printf 'without an end'"
    await harness.run_steps(f"- run: {script}")
    lines = [line for line in harness.log.lines if line.startswith(("out ", "err "))]
    assert lines == [f"{stream} {number}" for number in range(1, 201) for stream in ("out", "err")]
    assert "without an end" in harness.log.lines


async def test_binary_output_is_decoded_with_replacement(harness: RunnerHarness) -> None:
    script = r"printf 'a\0b\377\376c\r\nd\re\n::err\377or::x\n'; head -c 200000 /dev/urandom; echo; echo alive"
    result = await harness.run_steps(f"- run: |\n    {script}")
    assert result.status == "success", result.reason
    index = harness.log.lines.index("a\0b\ufffd\ufffdc")
    assert harness.log.lines[index + 1 : index + 4] == ["d", "e", "::err\ufffdor::x"]
    assert "alive" in harness.log.lines


async def test_secret_is_masked_across_a_line_split(harness: RunnerHarness) -> None:
    before = LINE_CHARS_MAX - 5
    steps = f"""
- run: |
    echo ::add-mask::s3cr3t-value
    head -c {before} /dev/zero | tr '\\0' x
    printf s3cr3t-value
    head -c 10 /dev/zero | tr '\\0' y; echo
"""
    await harness.run_steps(steps)
    long = next(number for number, line in enumerate(harness.log.lines) if line.startswith("xxx"))
    assert "".join(harness.log.lines[long : long + 2]) == "x" * before + "***" + "y" * 10


async def test_set_output_command_accepts_a_large_value(harness: RunnerHarness) -> None:
    steps = """
- id: a
  run: echo "::set-output name=big::$(head -c 200000 /dev/zero | tr '\\0' z)"
- run: |
    cat <<'EOF' | wc -c
    ${{ steps.a.outputs.big }}
    EOF
"""
    result = await harness.run_steps(steps)
    assert result.status == "success", result.reason
    assert "200001" in harness.log.lines


@pytest.mark.parametrize("in_blocks", [False, True])
async def test_slow_lines_do_not_starve_other_tasks(monkeypatch: pytest.MonkeyPatch, in_blocks: bool) -> None:
    monkeypatch.setattr(output_reader, "TIME_SLICE_S", 0.0)
    if in_blocks:
        monkeypatch.setattr(output_reader, "READ_BYTES", len("line\n"))
    reading, writing = os.pipe()
    os.write(writing, b"line\n" * 100)
    os.close(writing)
    seen: list[str] = []
    output = OutputReader(reading, OutputListener(seen.append, lambda block: in_blocks and not seen.append(block)))

    async def other() -> None:
        while not output.is_closed:
            seen.append("other")
            await trio.lowlevel.checkpoint()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(other)
        await output.read()
    assert "line line line" not in " ".join(seen)  # Trio schedules the two tasks in random order.
    assert seen.count("line") == 100


@pytest.mark.parametrize(("line_bytes", "batches"), [(10, 11), (5000, 100)])
async def test_only_trickling_output_is_read_in_batches(autojump_clock, line_bytes: int, batches: int) -> None:
    reading, writing = os.pipe()
    written, delivered = [], []
    output = OutputReader(reading, OutputListener(lambda _: delivered.append(trio.current_time())))
    async with output.read_in_background():
        for _ in range(100):
            os.write(writing, b"x" * line_bytes + b"\n")
            written.append(trio.current_time())
            await trio.sleep(0.001)
    os.close(writing)
    await output.read()
    assert len(set(delivered)) == batches
    assert all(end - start < 0.011 for start, end in zip(written, delivered, strict=True))
