"""`coterie notify`: who hears when workflows fail, and whether they can be reached."""

from pathlib import Path

import pytest

from support.cli_runner import Cli, open_cli
from support.fake_daemon import FakeDaemon, serve_fake_daemon
from support.fake_notifier import FakeNotifier


@pytest.fixture
def notifying() -> FakeNotifier:
    return FakeNotifier()


@pytest.fixture
def cli(notifying: FakeNotifier, tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch):
    with open_cli(serve_fake_daemon(FakeDaemon(), tmp_path, notifier=notifying), capsys, monkeypatch) as cli:
        yield cli


@pytest.mark.parametrize("command", [("notify",), ("notify", "list")])
def test_the_targets_are_listed_with_who_tells_them_and_what_is_in_the_way(cli: Cli, command: tuple[str, ...]) -> None:
    told = cli(*command)
    webhook, chat, _, _, ping = told.lines[1:]
    assert "this machine" in webhook
    assert [chat.startswith("slack://…"), "nobody" in chat, chat.endswith("not installed")] == [True] * 3
    assert ping.split(maxsplit=3) == ["nightly", "https://hc-ping.com/…", "never", "answers 404"]
    assert "hint: pip install it" in told.err


def test_the_short_command_has_the_options_of_the_long_one(cli: Cli) -> None:
    assert cli("notify", "--json").json() == cli("notify", "list", "--json").json()


def test_a_test_shows_each_answer_and_fails_if_one_message_did_not_arrive(cli: Cli, notifying: FakeNotifier) -> None:
    told = cli("notify", "test")
    assert told.code == 1
    assert [line.split(maxsplit=2) for line in told.lines[:2]] == [
        ["✓", "https://alerts.example.com/…", "200 OK"],
        ["✗", "slack://…", "not installed"],
    ]
    assert told.lines[2].strip() == "fix: pip install it"
    notifying.test_results = notifying.test_results[:1]
    assert cli("notify", "test", "--json").json()["answers"][0]["answer"] == "200 OK"
    assert cli("notify", "test").code == 0


def test_without_a_target_the_setting_is_named(cli: Cli, notifying: FakeNotifier) -> None:
    notifying.targets = notifying.test_results = notifying.pings = ()
    for command in ("list", "test"):
        told = cli("notify", command)
        assert (told.code, told.out, "coterie config notify" in told.err) == (0, "", True)
