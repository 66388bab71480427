"""Tests for selecting runs by prefix or keyword, and for formatting times, IDs and counts."""

import threading
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path
from time import sleep

import click
import pytest

from coterie.cli.render.formatting import (
    format_age,
    format_count,
    format_duration,
    map_peer_names,
    seconds_between,
    shorten_digest,
    shorten_peer_id,
)
from coterie.cli.render.terminal_text import visible_width
from support.cli_runner import Cli
from support.fake_daemon import OTHER, RUN, RUN_2, T1, FakeDaemon, make_job_view, make_run_view


@pytest.mark.parametrize(
    ("seconds", "words"),
    [
        (-1, "0.0 s"),
        (0.44, "0.4 s"),
        (9.96, "10.0 s"),
        (12.4, "12 s"),
        (59.6, "1 min"),
        (200, "3 min 20 s"),
        (3600, "1 h"),
        (7500, "2 h 5 min"),
        (4 * 86400 + 3 * 3600, "4 d 3 h"),
    ],
)
def test_durations(seconds: float, words: str) -> None:
    assert format_duration(seconds) == words


def test_ages() -> None:
    now = datetime(2026, 11, 21, 12, 0, 30, tzinfo=UTC)
    assert format_age("2026-11-21T12:00:00.000Z", now) == "30 s ago"
    assert format_age(None) == ""
    assert seconds_between("2026-11-21T12:00:00.000Z", "2026-11-21T12:00:01.500Z") == 1.5


def test_counts_and_ids() -> None:
    assert (format_count(1, "event"), format_count(1204, "event"), format_count(0, "event")) == (
        "1 event",
        "1,204 events",
        "0 events",
    )
    assert shorten_peer_id("12D3KooWabcdefgh") == "…abcdefgh"
    assert (shorten_peer_id(None), shorten_digest("abc"), shorten_digest("a" * 64)) == ("", "abc", "a" * 12 + "…")


def test_disambiguates_peers_with_the_same_name() -> None:
    members = [{"peer": "xx11111111", "name": "box"}, {"peer": "xx22222222", "name": "box"}, {"peer": "c", "name": "d"}]
    names = map_peer_names({"members": members, "former": []})
    assert names == {"xx11111111": "box …11111111", "xx22222222": "box …22222222", "c": "d"}


def test_colors_have_no_width() -> None:
    assert visible_width("\x1b[31mred\x1b[0m ✓") == 5


RUNNING = (make_job_view("build", "running"),)


def test_last_is_the_newest_run_submitted_by_this_machine(cli: Cli, fake_daemon: FakeDaemon) -> None:
    fake_daemon.run_views = {
        RUN: make_run_view(RUN, "running", RUNNING),
        RUN_2: replace(make_run_view(RUN_2), submitter=OTHER, submitted_at=T1),
    }
    assert RUN in cli("status", "last").out
    assert cli("cancel", "last").code == 0
    assert fake_daemon.cancelled == [(RUN, "")]
    del fake_daemon.run_views[RUN]
    assert cli("cancel", "last").code == 5


def test_watch_defaults_to_the_only_active_run(cli: Cli, fake_daemon: FakeDaemon) -> None:
    fake_daemon.run_views[RUN_2] = make_run_view(RUN_2, "running", RUNNING)

    def finish_run_once_watched() -> None:
        while not fake_daemon.listener_count:
            sleep(0.01)
        fake_daemon.update_run(make_run_view(RUN_2, "failure"))

    thread = threading.Thread(target=finish_run_once_watched, daemon=True)
    thread.start()
    result = cli("watch")
    assert (result.code, f"{RUN_2}: failure" in result.out) == (1, True)


def test_watch_lists_the_active_runs_without_a_terminal(
    cli: Cli, fake_daemon: FakeDaemon, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)  # inside a clone, the command would wait for the run of its HEAD
    assert cli("watch").code == 5
    fake_daemon.run_views = {name: make_run_view(name, "running", RUNNING) for name in (RUN, RUN_2)}
    result = cli("watch")
    assert result.code == 2
    assert f"2 runs are in progress: {RUN_2[:12]} (ci.yml), {RUN[:12]} (ci.yml)" in result.err


def test_watch_prompts_for_a_run_on_a_terminal(
    cli: Cli, fake_daemon: FakeDaemon, monkeypatch: pytest.MonkeyPatch
) -> None:
    fake_daemon.run_views = {name: make_run_view(name, "running", RUNNING) for name in (RUN, RUN_2)}

    def choose(*_: object, **__: object) -> int:
        fake_daemon.update_run(make_run_view(RUN, "success"))
        return 2

    monkeypatch.setattr("coterie.cli.runs.watch.is_interactive", lambda: True)
    monkeypatch.setattr(click, "prompt", choose)
    result = cli("watch")
    assert (result.code, f"{RUN}: success" in result.out) == (0, True)
