"""Tests for `coterie notify`, which lists and tests notification targets."""

from pathlib import Path

import pytest

from support.cli_runner import Cli, open_cli
from support.fake_daemon import FakeDaemon, serve_fake_daemon
from support.fake_notifier import FakeNotifier


@pytest.fixture
def notifier() -> FakeNotifier:
    return FakeNotifier()


@pytest.fixture
def cli(notifier: FakeNotifier, tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch):
    with open_cli(serve_fake_daemon(FakeDaemon(), tmp_path, notifier=notifier), capsys, monkeypatch) as cli:
        yield cli


@pytest.mark.parametrize("command", [("notify",), ("notify", "list")])
def test_lists_targets_with_their_sender_and_problems(cli: Cli, command: tuple[str, ...]) -> None:
    result = cli(*command)
    webhook, chat, _, _, ping = result.lines[1:]
    assert "this machine" in webhook
    assert [chat.startswith("slack://…"), "none" in chat, chat.endswith("not installed")] == [True] * 3
    assert ping.split(maxsplit=3) == ["nightly", "https://hc-ping.com/…", "never", "answers 404"]
    assert "hint: pip install it" in result.err


def test_the_short_command_has_the_options_of_the_long_one(cli: Cli) -> None:
    assert cli("notify", "--json").json() == cli("notify", "list", "--json").json()


def test_shows_each_response_and_fails_if_a_delivery_failed(cli: Cli, notifier: FakeNotifier) -> None:
    result = cli("notify", "test")
    assert result.code == 1
    assert [line.split(maxsplit=2) for line in result.lines[:2]] == [
        ["✓", "https://alerts.example.com/…", "200 OK"],
        ["✗", "slack://…", "not installed"],
    ]
    assert result.lines[2].strip() == "fix: pip install it"
    notifier.test_results = notifier.test_results[:1]
    assert cli("notify", "test", "--json").json()["answers"][0]["answer"] == "200 OK"
    assert cli("notify", "test").code == 0


def test_names_the_setting_if_there_are_no_targets(cli: Cli, notifier: FakeNotifier) -> None:
    notifier.targets = notifier.test_results = notifier.pings = ()
    for command in ("list", "test"):
        result = cli("notify", command)
        assert (result.code, result.out, "coterie config notify" in result.err) == (0, "", True)
