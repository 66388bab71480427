"""Tests for the root command: help, completion, lazy imports and pipes."""

import json
import os
import re
import subprocess
import sys
from pathlib import Path

import click
import pytest

from coterie.cli.command_aliases import ADVICE, ADVICE_WITH_ARGUMENT, ALIASES, resolve_alias
from coterie.cli.lazy import LazyGroup
from coterie.cli.main import coterie, main, run_command
from coterie.cli.workflow.group import workflow
from support.fake_daemon import FakeDaemon, serve_fake_daemon


def test_internal_error_prints_a_traceback(capsys: pytest.CaptureFixture[str]) -> None:
    def broken() -> None:
        raise ZeroDivisionError("on purpose")

    assert run_command(broken, as_json=False) == 70
    output = capsys.readouterr().err
    assert "ZeroDivisionError: on purpose" in output
    assert "this is a bug in Coterie" in output


@pytest.mark.parametrize(("typed", "meant"), [("verify", "store verify"), ("stauts", "status"), ("cancle", "cancel")])
def test_suggests_the_intended_command(typed: str, meant: str, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit):
        main([typed])
    assert f"did you mean '{meant}'?" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("typed", "usage"),
    [
        (["logs"], "coterie logs [OPTIONS] [RUN] [JOB]"),
        (["ps"], "coterie ps [OPTIONS]"),
        (["start"], "coterie start [OPTIONS]"),
        (["submit"], "coterie submit [OPTIONS] [FILE]"),
        (["run", "view"], "coterie run view [OPTIONS] [RUN]"),
        (["node", "status"], "coterie node status [OPTIONS]"),
        (["help", "cancel"], "coterie cancel [OPTIONS] RUN"),
    ],
)
def test_usage_shows_the_alias_that_was_typed(typed: list[str], usage: str, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit):
        main([*typed, "--help"])
    output = capsys.readouterr().out
    assert output.startswith(f"Usage: {usage}\n")
    assert "coterie workflow" not in output.partition("Example")[2].partition("\n")[0]


def test_aliases_accept_every_option_of_the_full_command() -> None:
    context = click.Context(coterie, info_name="coterie")
    for word in " ".join(coterie.shortcuts).replace(",", "").split():
        name, short, _ = coterie.resolve_command(context, [word])
        path = resolve_alias([word]).command
        long: click.Command | None = coterie
        for part in path:
            assert isinstance(long, click.Group)
            long = long.get_command(context, part)
        assert name == word
        assert short is not None
        assert long is not None
        assert short.params == long.params


@pytest.mark.parametrize(
    ("typed", "advice"),
    [
        (["job", "run", "ci.yml"], "coterie submit FILE"),
        (["stop", "abc"], "coterie cancel RUN"),
        (["start", "ci.yml"], "coterie run FILE"),
    ],
)
def test_unsupported_commands_suggest_an_alternative(
    typed: list[str], advice: str, capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(SystemExit) as exit_:
        main(typed)
    assert exit_.value.code == 2
    assert advice in capsys.readouterr().err


def test_no_hint_is_for_a_command_that_exists() -> None:
    assert ADVICE.keys() & {*coterie.entries, *ALIASES} == set()


@pytest.mark.parametrize("hint", sorted({*ADVICE.values(), *ADVICE_WITH_ARGUMENT.values()}))
def test_hints_name_only_valid_command_lines(hint: str) -> None:
    lines = re.findall(r"coterie ([a-z][^;`]*)", hint)
    assert lines
    for line in lines:
        command, context, words = coterie, click.Context(coterie), line.partition(" -- ")[0].split()
        while isinstance(command, click.Group):
            name, command, words = command.resolve_command(context, words)
            context = click.Context(command, info_name=name, parent=context)
        _, unexpected, _ = command.make_parser(context).parse_args(words)
        assert unexpected == [], line


def test_the_help_fits_on_a_screen_and_starts_with_the_first_steps(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit):
        main(["--help"])
    text = capsys.readouterr().out
    assert len(text.splitlines()) <= 45
    assert re.findall(r"^(.+):$", text, re.MULTILINE)[0] == "First steps"
    assert {"exec", "explain"} <= set(re.findall(r"^  (\S+)", text, re.MULTILINE))


def test_all_commands_are_listed_on_request_and_completed(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit):
        main(["help", "--all"])
    assert coterie.entries.keys() <= set(re.findall(r"^  (\S+)", capsys.readouterr().out, re.MULTILINE))
    assert coterie.entries.keys() <= {item.value for item in coterie.shell_complete(click.Context(coterie), "")}


def test_directory_named_list_can_be_run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    assert resolve_alias(["run", "list"]).typed == "run list"
    (tmp_path / "list").mkdir()
    assert resolve_alias(["run", "list"]) == (["workflow", "run"], "run", ["list"], "")


@pytest.mark.parametrize(
    ("typed", "begun", "offered"),
    [("", "ca", ["cancel"]), ("", "lo", ["logs"]), ("logs ", "--fo", ["--follow"]), ("nonsense ", "x", [])],
)
def test_aliases_are_completed(typed: str, begun: str, offered: list[str]) -> None:
    words = f"coterie {typed}{begun}"
    environment = {"COMP_WORDS": words, "COMP_CWORD": str(len(words.split()) - 1), "_COTERIE_COMPLETE": "bash_complete"}
    process = subprocess.run(
        [sys.executable, "-c", "from coterie.cli.main import coterie; coterie(prog_name='coterie')"],
        capture_output=True, text=True, env={**os.environ, **environment}, check=False,
    )  # fmt: skip
    assert (process.stderr, [line.split(",")[1] for line in process.stdout.split()]) == ("", offered)


@pytest.mark.parametrize("typed", [[], ["peer"], ["workflow"]])
def test_a_group_alone_shows_its_commands(typed: list[str], capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit) as exit_:
        main(typed)
    output = capsys.readouterr().err
    assert output.startswith("Usage: coterie")
    assert "error:" not in output
    assert exit_.value.code == 2


@pytest.mark.parametrize("shell", ["bash", "zsh", "fish"])
def test_completion_scripts(shell: str, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit):
        main(["completion", shell])
    assert "_COTERIE_COMPLETE" in capsys.readouterr().out


def list_command_paths(command: click.Command = coterie, path: tuple[str, ...] = ()) -> list[tuple[str, ...]]:
    if not isinstance(command, click.Group):
        return [path]
    context = click.Context(command)
    children = [(name, command.get_command(context, name)) for name in command.list_commands(context)]
    return [child_path for name, child in children if child for child_path in list_command_paths(child, (*path, name))]


@pytest.mark.parametrize("path", list_command_paths(), ids=" ".join)
def test_every_command_has_help_with_an_example(path: tuple[str, ...], capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit) as exit_:
        main([*path, "--help"])
    output = capsys.readouterr().out
    assert exit_.value.code == 0
    assert "Example:" in output
    assert "--json" in output or path in (("up",), ("completion",), ("mcp",), ("mcp", "start"), ("output",))


@pytest.mark.parametrize("group", [coterie, workflow])
def test_command_summaries_match_their_help(group: LazyGroup) -> None:
    context = click.Context(group)
    help_texts = {name: str(getattr(group.get_command(context, name), "help", "")) for name in group.entries}
    assert {name: line for name, (_, line) in group.entries.items() if not help_texts[name].startswith(line[:-1])} == {}


@pytest.mark.parametrize("arguments", [["--help"], ["--version"], ["status"], ["workflow", "--help"]])
def test_nothing_heavy_is_imported(fake_daemon: FakeDaemon, tmp_path: Path, arguments: list[str]) -> None:
    heavy = ("trio", "pydantic", "fastapi", "libp2p", "rich", "httpx", "asyncio", "structlog", "nacl", "psutil")
    code = (
        "import sys, atexit; from coterie.cli.main import main\n"
        f"atexit.register(lambda: print([m for m in {heavy!r} if m in sys.modules], file=sys.stderr))\n"
        f"main({arguments!r})"
    )
    with serve_fake_daemon(fake_daemon, tmp_path) as path:
        environment = {**os.environ, "COTERIE_SOCKET": str(path)}
        process = subprocess.run(
            [sys.executable, "-c", code], capture_output=True, text=True, env=environment, check=False
        )
    assert (process.returncode, process.stderr.strip()) == (0, "[]")


@pytest.mark.slow
def test_a_run_of_one_echo_imports_nothing_of_the_daemon(tmp_path: Path) -> None:
    heavy = ("pydantic", "asyncio", "http.client", "email.message", "coterie_protocols.scheduling.runs.run")
    (tmp_path / "ci.yml").write_text("on: push\njobs: {a: {runs-on: ubuntu-latest, steps: [{run: echo}]}}")
    code = (
        "import sys, atexit; from coterie.cli.main import main\n"
        f"atexit.register(lambda: print([m for m in {heavy!r} if m in sys.modules], file=sys.stderr))\n"
        "main(['run', 'ci.yml'])"
    )
    environment = {name: value for name, value in os.environ.items() if name != "COTERIE_CONTAINER_ENGINE"}
    environment |= {"XDG_STATE_HOME": str(tmp_path / "state"), "XDG_CONFIG_HOME": str(tmp_path)}
    command = [sys.executable, "-c", code]
    process = subprocess.run(command, capture_output=True, text=True, env=environment, cwd=tmp_path, check=False)
    assert process.returncode == 0, process.stderr
    assert process.stderr.splitlines()[-1] == "[]"  # a machine with a weaker sandbox warns first


def test_closed_pipe_is_not_an_error(fake_daemon: FakeDaemon, tmp_path: Path) -> None:
    fake_daemon.job_logs["build"] = b"line\n" * 100_000
    with serve_fake_daemon(fake_daemon, tmp_path) as path:
        command = f"{sys.executable} -m coterie.cli --socket {path} workflow logs abc build | head -1"
        process = subprocess.run(["sh", "-c", command], capture_output=True, text=True, check=False)
    assert (process.stdout, process.stderr) == ("line\n", "")


def test_hints_repeat_the_command_as_typed(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    for typed in (["run"], ["workflow", "run"]):
        with pytest.raises(SystemExit):
            main([*typed, "--nonsense"])
        assert f"hint: see `coterie {' '.join(typed)} --help`" in capsys.readouterr().err


LATIN = {**os.environ, "PYTHONIOENCODING": "latin-1", "PYTHONUTF8": "0"}


@pytest.mark.slow
def test_latin_1_terminal_gets_fallback_symbols(tmp_path: Path) -> None:
    text = "on: push\njobs: {a: {runs-on: ubuntu-latest, steps: [{run: echo é 日}]}}"
    (tmp_path / "ci.yml").write_text(text, "utf-8")
    command = [sys.executable, "-m", "coterie.cli", "workflow", "run", "ci.yml", "--isolation", "host"]
    env = {**LATIN, "XDG_STATE_HOME": str(tmp_path / "state")}
    process = subprocess.run(command, capture_output=True, env=env, cwd=tmp_path, check=False)
    assert process.returncode == 0, process.stderr
    output = process.stdout.decode("latin-1").splitlines()
    assert output[:2] == ["a | > Run echo é ?", "a |   é ?"]
    assert output[-1].startswith("+ success after ")


def test_json_preserves_unicode_on_a_latin_1_terminal(tmp_path: Path) -> None:
    file = tmp_path / "ci.yml"
    file.write_text("on: push\njobs: {a: {name: é 日, runs-on: ubuntu-latest, steps: [{run: 'true'}]}}", "utf-8")
    command = [sys.executable, "-m", "coterie.cli", "workflow", "plan", str(file), "--json"]
    process = subprocess.run(command, capture_output=True, env=LATIN, check=False)
    assert process.returncode == 0, process.stderr
    assert json.loads(process.stdout.decode("ascii"))["jobs"][0]["name"] == "é 日"


@pytest.mark.parametrize(
    ("typed", "named"),
    [
        ("status", "RUN"),
        ("logs last", "JOB"),
        ("watch", "RUN"),
        ("task show", "TASK"),
        ("secret remove", "NAME"),
        ("run --resume", "--resume"),
    ],
)
def test_rejects_an_empty_argument(typed: str, named: str, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit) as exit_:
        main([*typed.split(), ""])
    output = capsys.readouterr().err
    assert (exit_.value.code, output.splitlines()[0]) == (2, f"error: {named} is empty")
