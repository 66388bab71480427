"""The frame around the commands: help, completion, lazy imports, pipes."""

import json
import os
import subprocess
import sys
from pathlib import Path

import click
import pytest

from coterie.cli.command_aliases import resolve_alias
from coterie.cli.lazy import LazyGroup
from coterie.cli.main import coterie, main, run_command
from coterie.cli.workflow.group import workflow
from support.fake_daemon import FakeDaemon, serve_fake_daemon


def test_our_own_bug_is_told_with_its_traceback(capsys: pytest.CaptureFixture[str]) -> None:
    def broken() -> None:
        raise ZeroDivisionError("on purpose")

    assert run_command(broken, as_json=False) == 70
    told = capsys.readouterr().err
    assert "ZeroDivisionError: on purpose" in told
    assert "this is a bug in Coterie" in told


@pytest.mark.parametrize(("typed", "meant"), [("verify", "store verify"), ("stauts", "status"), ("cancle", "cancel")])
def test_the_command_that_was_meant(typed: str, meant: str, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit):
        main([typed])
    assert f"did you mean '{meant}'?" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("typed", "usage"),
    [
        (["logs"], "coterie logs [OPTIONS] RUN [JOB]"),
        (["ps"], "coterie ps [OPTIONS]"),
        (["start"], "coterie start [OPTIONS]"),
        (["submit"], "coterie submit [OPTIONS] [FILE]"),
        (["run", "view"], "coterie run view [OPTIONS] RUN"),
        (["node", "status"], "coterie node status [OPTIONS]"),
        (["help", "cancel"], "coterie cancel [OPTIONS] RUN"),
    ],
)
def test_a_command_is_called_by_the_words_that_were_typed(
    typed: list[str], usage: str, capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(SystemExit):
        main([*typed, "--help"])
    told = capsys.readouterr().out
    assert told.startswith(f"Usage: {usage}\n")
    assert "coterie workflow" not in told.partition("Example")[2].partition("\n")[0]


def test_short_words_take_every_option_of_the_long_form() -> None:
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
        (["exec", "abc", "sh"], "coterie logs RUN JOB"),
        (["job", "run", "ci.yml"], "coterie submit FILE"),
        (["stop", "abc"], "coterie cancel RUN"),
        (["start", "ci.yml"], "coterie run FILE"),
    ],
)
def test_words_without_a_command_are_answered_with_what_to_type(
    typed: list[str], advice: str, capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(SystemExit) as exit_:
        main(typed)
    assert exit_.value.code == 2
    assert advice in capsys.readouterr().err


def test_a_folder_called_list_can_be_run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    assert resolve_alias(["run", "list"]).typed == "run list"
    (tmp_path / "list").mkdir()
    assert resolve_alias(["run", "list"]) == (["workflow", "run"], "run", ["list"], "")


@pytest.mark.parametrize(
    ("typed", "begun", "offered"),
    [("", "ca", ["cancel"]), ("", "lo", ["logs"]), ("logs ", "--fo", ["--follow"]), ("nonsense ", "x", [])],
)
def test_short_words_are_completed(typed: str, begun: str, offered: list[str]) -> None:
    words = f"coterie {typed}{begun}"
    environment = {"COMP_WORDS": words, "COMP_CWORD": str(len(words.split()) - 1), "_COTERIE_COMPLETE": "bash_complete"}
    done = subprocess.run(
        [sys.executable, "-c", "from coterie.cli.main import coterie; coterie(prog_name='coterie')"],
        capture_output=True, text=True, env={**os.environ, **environment}, check=False,
    )  # fmt: skip
    assert (done.stderr, [line.split(",")[1] for line in done.stdout.split()]) == ("", offered)


@pytest.mark.parametrize("typed", [[], ["peer"], ["workflow"]])
def test_a_group_alone_shows_its_commands(typed: list[str], capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit) as exit_:
        main(typed)
    told = capsys.readouterr().err
    assert told.startswith("Usage: coterie")
    assert "error:" not in told
    assert exit_.value.code == 2


@pytest.mark.parametrize("shell", ["bash", "zsh", "fish"])
def test_completion_scripts(shell: str, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit):
        main(["completion", shell])
    assert "_COTERIE_COMPLETE" in capsys.readouterr().out


def every_command(command: click.Command = coterie, path: tuple[str, ...] = ()) -> list[tuple[str, ...]]:
    if not isinstance(command, click.Group):
        return [path]
    context = click.Context(command)
    children = [(name, command.get_command(context, name)) for name in command.list_commands(context)]
    return [found for name, child in children if child for found in every_command(child, (*path, name))]


@pytest.mark.parametrize("path", every_command(), ids=" ".join)
def test_every_command_has_help_with_an_example(path: tuple[str, ...], capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit) as exit_:
        main([*path, "--help"])
    shown = capsys.readouterr().out
    assert exit_.value.code == 0
    assert "Example:" in shown
    assert "--json" in shown or path in (("up",), ("completion",), ("mcp",))


@pytest.mark.parametrize("group", [coterie, workflow])
def test_a_list_of_commands_says_what_the_commands_say(group: LazyGroup) -> None:
    context = click.Context(group)
    said = {name: str(getattr(group.get_command(context, name), "help", "")) for name in group.entries}
    assert {name: line for name, (_, line) in group.entries.items() if not said[name].startswith(line[:-1])} == {}


@pytest.mark.parametrize("arguments", [["--help"], ["--version"], ["status"], ["workflow", "--help"]])
def test_nothing_heavy_is_imported(double: FakeDaemon, tmp_path: Path, arguments: list[str]) -> None:
    heavy = ("trio", "pydantic", "fastapi", "libp2p", "rich", "httpx", "asyncio", "structlog", "nacl", "psutil")
    code = (
        "import sys, atexit; from coterie.cli.main import main\n"
        f"atexit.register(lambda: print([m for m in {heavy!r} if m in sys.modules], file=sys.stderr))\n"
        f"main({arguments!r})"
    )
    with serve_fake_daemon(double, tmp_path) as path:
        environment = {**os.environ, "COTERIE_SOCKET": str(path)}
        done = subprocess.run(
            [sys.executable, "-c", code], capture_output=True, text=True, env=environment, check=False
        )
    assert (done.returncode, done.stderr.strip()) == (0, "[]")


def test_a_run_of_one_echo_imports_nothing_of_the_daemon(tmp_path: Path) -> None:
    heavy = ("pydantic", "asyncio", "http.client", "email.message", "coterie_protocols.scheduling.run")
    (tmp_path / "ci.yml").write_text("on: push\njobs: {a: {runs-on: ubuntu-latest, steps: [{run: echo}]}}")
    code = (
        "import sys, atexit; from coterie.cli.main import main\n"
        f"atexit.register(lambda: print([m for m in {heavy!r} if m in sys.modules], file=sys.stderr))\n"
        "main(['run', 'ci.yml'])"
    )
    environment = {name: value for name, value in os.environ.items() if not name.startswith("COTERIE_")}
    environment |= {"XDG_STATE_HOME": str(tmp_path / "state"), "XDG_CONFIG_HOME": str(tmp_path)}
    command = [sys.executable, "-c", code]
    done = subprocess.run(command, capture_output=True, text=True, env=environment, cwd=tmp_path, check=False)
    assert (done.returncode, done.stderr.strip()) == (0, "[]")


def test_a_reader_that_leaves_is_no_error(double: FakeDaemon, tmp_path: Path) -> None:
    double.job_logs["build"] = b"line\n" * 100_000
    with serve_fake_daemon(double, tmp_path) as path:
        command = f"{sys.executable} -m coterie.cli --socket {path} workflow logs abc build | head -1"
        done = subprocess.run(["sh", "-c", command], capture_output=True, text=True, check=False)
    assert (done.stdout, done.stderr) == ("line\n", "")


def test_hints_have_no_word_more_than_what_was_typed(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    for typed in (["run"], ["workflow", "run"]):
        with pytest.raises(SystemExit):
            main([*typed, "--nonsense"])
        assert f"hint: see `coterie {' '.join(typed)} --help`" in capsys.readouterr().err


LATIN = {**os.environ, "PYTHONIOENCODING": "latin-1", "PYTHONUTF8": "0"}


def test_a_terminal_in_latin_1_shows_signs_alike(tmp_path: Path) -> None:
    text = "on: push\njobs: {a: {runs-on: ubuntu-latest, steps: [{run: echo é 日}]}}"
    (tmp_path / "ci.yml").write_text(text, "utf-8")
    command = [sys.executable, "-m", "coterie.cli", "workflow", "run", "ci.yml"]
    env = {**LATIN, "XDG_STATE_HOME": str(tmp_path / "state")}
    done = subprocess.run(command, capture_output=True, env=env, cwd=tmp_path, check=False)
    assert done.returncode == 0, done.stderr
    shown = done.stdout.decode("latin-1").splitlines()
    assert shown[:2] == ["a | > Run echo é ?", "a |   é ?"]
    assert shown[-1].startswith("+ success after ")


def test_json_keeps_every_letter_where_the_terminal_has_not_all(tmp_path: Path) -> None:
    file = tmp_path / "ci.yml"
    file.write_text("on: push\njobs: {a: {name: é 日, runs-on: ubuntu-latest, steps: [{run: 'true'}]}}", "utf-8")
    command = [sys.executable, "-m", "coterie.cli", "workflow", "plan", str(file), "--json"]
    done = subprocess.run(command, capture_output=True, env=LATIN, check=False)
    assert done.returncode == 0, done.stderr
    assert json.loads(done.stdout.decode("ascii"))["jobs"][0]["name"] == "é 日"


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
def test_the_empty_text_of_an_unset_variable_names_nothing(
    typed: str, named: str, capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(SystemExit) as exit_:
        main([*typed.split(), ""])
    told = capsys.readouterr().err
    assert (exit_.value.code, told.splitlines()[0]) == (2, f"error: {named} is empty")
