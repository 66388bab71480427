"""Tests for `coterie mcp`: the optional dependency, lazy imports and the standard streams."""

import subprocess
import sys

import pytest

from support.cli_runner import run_command

SERVER = "coterie.features.agents.server"


def test_names_the_extra_when_the_library_is_missing(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
):
    monkeypatch.delitem(sys.modules, SERVER, raising=False)
    for name in [name for name in sys.modules if name.partition(".")[0] in ("mcp", "mcp_types")]:
        monkeypatch.delitem(sys.modules, name)
    monkeypatch.setitem(sys.modules, "mcp", None)
    result = run_command(capsys, "mcp")
    assert result.code == 2
    assert "the Model Context Protocol library is not installed" in result.err
    assert "-m pip install mcp" in result.err


@pytest.mark.slow
def test_other_commands_do_not_load_the_library():
    code = (
        "import sys, coterie.cli.main as main, click\n"
        "context = click.Context(main.coterie)\n"
        "assert all(main.coterie.get_command(context, name) for name in main.coterie.entries)\n"
        "sys.exit('mcp' in sys.modules)"
    )
    assert subprocess.run([sys.executable, "-c", code], timeout=60, check=False).returncode == 0


@pytest.mark.slow
def test_writes_only_protocol_messages():
    """The server exits silently when the client closes its standard input."""
    process = subprocess.run(
        [sys.executable, "-m", "coterie.cli", "mcp"],
        stdin=subprocess.DEVNULL,
        capture_output=True,
        timeout=60,
        check=False,
    )
    assert (process.returncode, process.stdout, process.stderr) == (0, b"", b"")
