"""Tests that invalid workflow files are reported with a location and never reach a daemon."""

from pathlib import Path

import pytest

from coterie.app.init_and_join import init_coterie
from support.real_daemon import DaemonProcess, kill_on_exit, run_coterie

pytestmark = pytest.mark.slow

QUICK = "on: push\njobs: {quick: {runs-on: ubuntu-latest, steps: [{run: echo done}]}}\n"
EXIT_INVALID = 65


def _make_large_workflow(count: int) -> str:
    return "on: push\njobs:\n" + "".join(
        f"  j{number}: {{runs-on: ubuntu-latest, steps: [{{run: 'true'}}]}}\n" for number in range(count)
    )


CYCLE = """on: push
jobs:
  a: {needs: c, runs-on: ubuntu-latest, steps: [{run: 'true'}]}
  b: {needs: a, runs-on: ubuntu-latest, steps: [{run: 'true'}]}
  c: {needs: b, runs-on: ubuntu-latest, steps: [{run: 'true'}]}
"""
FILES = {
    "empty": (b"", 65, ["empty.yml:1:1"]),
    "blank": (b"# nothing\n\n", 65, ["blank.yml:"]),
    "binary": (bytes(range(256)) * 20, 65, ["binary.yml:"]),
    "elf": (b"\x7fELF" + bytes(4096), 65, ["elf.yml:"]),
    "latin": ("name: é\n".encode("latin-1"), 65, ["latin.yml:1:"]),
    "cyclic": (CYCLE.encode(), 65, ["cyclic.yml:", "a", "b", "c"]),
    "unknown": (QUICK.replace("steps", "stepz").encode(), 65, ["unknown.yml:2:", "stepz"]),
    "list": (b"- 1\n", 65, ["list.yml:1:1"]),
    "bomb": (b"a: &a [x,x]\nb: &b [*a,*a]\nc: [*b,*b]\n", 65, ["bomb.yml:"]),
    "deep": (b"[" * 100_000, 65, ["deep.yml:1:"]),
}
TOO_LARGE = _make_large_workflow(2_500).encode()
"""A valid workflow that is too large for the clock."""


@pytest.mark.parametrize("name", FILES)
def test_invalid_file_is_reported_with_its_location(tmp_path: Path, name: str) -> None:
    content, code, mentions = FILES[name]
    path = tmp_path / f"{name}.yml"
    path.write_bytes(content)
    result = run_coterie("workflow", "plan", path)
    assert result.code == code, result.stderr
    assert "Traceback" not in result.stderr
    for mention in mentions:
        assert mention in result.stderr
    assert not result.stdout


def test_unreadable_file_is_reported(tmp_path: Path) -> None:
    run_coterie("workflow", "plan", tmp_path).assert_error(2, str(tmp_path), "has no workflow files")
    run_coterie("workflow", "plan", tmp_path / "none.yml").assert_error(2, "none.yml", "No such file")
    (tmp_path / "large.yml").write_bytes(b"#" * 3_000_000)
    run_coterie("workflow", "plan", tmp_path / "large.yml").assert_error(2, "large.yml")


@pytest.mark.daemons
def test_invalid_file_is_not_submitted(tmp_path: Path) -> None:
    init_coterie(tmp_path / "a", "home")
    daemon = DaemonProcess(tmp_path / "a")
    with kill_on_exit(daemon):
        events = daemon.start().wait_until_ready()["events"]
        for name, content in {
            **{name: FILES[name][0] for name in ("empty", "binary", "cyclic")},
            "many": TOO_LARGE,
        }.items():
            path = tmp_path / f"{name}.yml"
            path.write_bytes(content)
            result = daemon.run_command("workflow", "submit", path)
            assert result.code == EXIT_INVALID
            assert f"{name}.yml:" in result.stderr
        assert daemon.client.status()["events"] == events
