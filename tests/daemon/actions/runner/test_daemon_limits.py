"""What the daemon does for a job outside its sandbox takes bounded time and memory."""

import shutil
import subprocess
import sys
import tracemalloc
from pathlib import Path

import pytest
import trio

from coterie.actions.runner.built_in.action import ActionFailed
from coterie.actions.runner.built_in.download_artifact import select_names
from coterie.actions.runner.output.problem_matchers import _resolve_file
from coterie.actions.runner.steps.environment_files import prepend_paths
from coterie.sandbox.processes.process_calls import open_memfd
from coterie.sandbox.untrusted_files import read_guarded
from coterie.system.symlinks import resolve_links
from coterie_protocols.workflow.expressions import ExpressionError, evaluate
from support.runner_harness import RunnerHarness

HOLD_LEASE = """
import fcntl, os, signal, sys
signal.signal(signal.SIGIO, lambda *_: sys.exit())
fcntl.fcntl(os.open(sys.argv[1], os.O_RDWR), fcntl.F_SETLEASE, fcntl.F_WRLCK)
print(flush=True)
sys.stdin.read()
"""
LARGE = "printf 'a=%0300000d\\n' 0"


def test_a_leased_file_is_not_waited_for(tmp_path: Path) -> None:
    (file := tmp_path / "file").write_text("text")
    command = (sys.executable, "-c", HOLD_LEASE, file)
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        assert holder.stdout.readline()
        assert read_guarded(file, tmp_path, 10) is None
    assert read_guarded(file, tmp_path, 10) == b"text"


def test_links_in_proc_lead_only_to_what_they_name() -> None:
    with open(open_memfd(), "wb") as file:
        assert read_guarded(Path(f"/proc/self/fd/{file.fileno()}"), Path("/"), 10) is None


def test_more_links_than_the_kernel_follows_do_not_hide_the_last_one(tmp_path: Path) -> None:
    (tmp_path / "self").symlink_to(".")
    (tmp_path / "out").symlink_to("../outside")
    (tmp_path / "loop").symlink_to("loop")
    assert resolve_links(tmp_path / ("self/" * 42 + "out")) == tmp_path.parent / "outside"
    assert resolve_links(tmp_path / "loop") is None


def test_the_file_of_a_problem_has_a_limited_number_of_parts(tmp_path: Path) -> None:
    (tmp_path / "a").mkdir()
    (tmp_path / "file").touch()
    assert _resolve_file("a/../file", "", tmp_path) == "file"
    assert _resolve_file("a/../" * 200 + "file", "", tmp_path) == ""


def test_an_artifact_pattern_that_is_expensive_to_compile_is_rejected() -> None:
    assert select_names(["ab", "c"], "+(a|b)") == ["ab"]
    with pytest.raises(ActionFailed, match="timed out"):
        select_names(["a"], "+(b" * 13 + ")" * 13)


@pytest.mark.slow
async def test_built_in_actions_search_the_path_in_a_thread(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    searches, which = dict[str, bool](), shutil.which

    def record(name: str, path: str | None = None, **options: int) -> str | None:
        if "/opt/none" in (path or ""):
            searches[name] = trio.lowlevel.in_trio_run()
        return which(name, path=path, **options)

    monkeypatch.setattr(shutil, "which", record)
    steps = """
- run: echo /opt/none >>$GITHUB_PATH
- uses: actions/checkout@v5
- {uses: actions/cache/restore@v4, with: {path: a, key: a}}
"""
    await RunnerHarness(tmp_path).run_with_files({"a": ""}, steps)
    assert searches == {"git": False}


@pytest.mark.parametrize(
    "step",
    [
        *(f"run: {LARGE} >>$GITHUB_{kind}" for kind in ("OUTPUT", "ENV", "PATH", "STATE")),
        "{if: false, run: x, env: {A: 'x${{ steps.first.outputs.a }}'}}",
    ],
)
async def test_the_values_of_a_job_share_one_limit(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, step: str) -> None:
    monkeypatch.setattr("coterie.actions.runner.jobs.value_budget.VALUES_BYTES_MAX", 500_000)
    harness = RunnerHarness(tmp_path)
    result = await harness.run_steps(
        f"- id: first\n  run: {LARGE} >>$GITHUB_OUTPUT\n- {step}\n- {{if: always(), run: echo cleaned}}"
    )
    assert "pass large data in files" in result.reason
    assert "cleaned" in harness.log.lines


async def test_the_name_of_a_declared_artifact_is_limited(tmp_path: Path) -> None:
    result = await RunnerHarness(tmp_path).run_steps("- run: printf '%05000d@sha256:%064d' 0 0 >>$GITHUB_ARTIFACTS")
    assert "longer than 4096" in result.reason


@pytest.mark.parametrize("part", ["toJSON(vars.text)", "fromJSON(vars.text)", "vars.list.*", "toJSON(vars.texts)"])
def test_the_parts_of_an_expression_share_one_limit(monkeypatch: pytest.MonkeyPatch, part: str) -> None:
    monkeypatch.setattr("coterie_protocols.workflow.expressions.values.RESULT_CHARS_MAX", 25_000)
    text = f'["{"a" * 10_000}"]'
    contexts = {"vars": {"text": text, "list": [0] * 10_000, "texts": [text] * 1000}}
    tracemalloc.start()
    try:
        with pytest.raises(ExpressionError, match="longer than"):
            evaluate(f"format('', {part}, {part}, {part})", contexts)
        assert tracemalloc.get_traced_memory()[1] < 2_000_000
    finally:
        tracemalloc.stop()


async def test_no_more_entries_are_kept_than_a_path_can_have(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    counts = list[int]()

    def record(existing: list[str], added: list[str]) -> list[str]:
        counts.extend((len(added), len(result := prepend_paths(existing, added))))
        return result

    monkeypatch.setattr("coterie.actions.runner.jobs.job_state.prepend_paths", record)
    await RunnerHarness(tmp_path).run_steps("- run: seq 9 >>$GITHUB_PATH\n- run: seq 10 70000 >>$GITHUB_PATH")
    assert max(counts) == 65_536


@pytest.mark.parametrize(("limit", "value"), [("NESTED_STEPS_MAX", 5), ("DEFINITIONS_BYTES_MAX", 200)])
async def test_nested_actions_cannot_multiply_without_bound(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, limit: str, value: int
) -> None:
    monkeypatch.setattr(f"coterie.actions.runner.actions.action_finder.{limit}", value)
    files = {
        "a/action.yml": "runs: {using: composite, steps: [{uses: $/b}, {uses: $/b}, {uses: $/b}]}",
        "b/action.yml": "runs: {using: composite, steps: [{run: 'true', shell: sh}]}",
    }
    result = await RunnerHarness(tmp_path).run_with_files(files, "- uses: $/a")
    assert "split the job" in result.reason
