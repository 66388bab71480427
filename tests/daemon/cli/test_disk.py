"""Tests for `coterie disk` and `coterie workflow keep`, against a fake daemon with one log."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from support.cli_runner import Cli, open_cli
from support.fake_daemon import RUN, FakeDaemon, FakeDisk, make_run_view, serve_fake_daemon
from support.real_daemon import run_coterie
from support.small_disk import fill_disk


@pytest.fixture
def disk() -> FakeDisk:
    return FakeDisk()


@pytest.fixture
def cli(
    disk: FakeDisk, tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> Iterator[Cli]:
    daemon = FakeDaemon()
    daemon.run_views = {RUN: make_run_view(RUN)}
    with open_cli(serve_fake_daemon(daemon, tmp_path, disk=disk), capsys, monkeypatch) as call:
        yield call


def test_shows_disk_usage_by_category(cli: Cli, disk: FakeDisk) -> None:
    output = cli("disk").out
    assert "/data: 1 GiB free" in output
    assert ["logs", "3", "MiB", "1", "30", "days"] in [line.split() for line in output.splitlines()]
    assert f"pinned runs: {RUN[:8]}" in output
    assert "not subject to retention" not in output
    disk.found_bytes = 2**21
    assert "2 MiB from earlier runs is not subject to retention yet; run `coterie disk free`" in cli("disk").out
    assert json.loads(cli("disk", "--json").out)["found_bytes"] == 2**21


def test_frees_disk_space(cli: Cli, disk: FakeDisk) -> None:
    assert "deleted 1 file (3 MiB) after 30 days" in cli("disk", "free", "1MiB").out
    assert "would delete 1 file (3 MiB) after 30 days" in cli("disk", "free", "1MiB", "--dry-run").out
    assert "nothing has expired" in cli("disk", "free").err
    assert "cannot free more" in cli("disk", "free", "5GiB").err
    assert disk.requests == [(2**20, False), (2**20, True), (0, False), (5 * 2**30, False)]
    invalid = cli("disk", "free", "much")
    assert invalid.code == 2
    assert "512MB or 2GiB" in invalid.err


def test_suggests_a_next_step_if_too_little_was_freed(cli: Cli) -> None:
    result = cli("disk", "free", "5GiB")
    assert result.code == 0
    assert "delete other files on that disk, or stop the daemon, move its data directory" in result.err
    assert "delete other files" not in cli("disk", "free", "1MiB").err


@pytest.mark.system
def test_a_full_disk_before_the_first_start_is_not_a_dead_end(tiny_disk: Path) -> None:
    fill_disk(tiny_disk / "filler")
    run_coterie("init", "--data-dir", tiny_disk).assert_error(2, "delete other files on that disk")
    run_coterie("disk", "free", "5GiB", "--data-dir", tiny_disk).assert_error(2, "delete other files on that disk")


def test_keeps_a_run_and_restores_its_retention(cli: Cli) -> None:
    assert cli("workflow", "keep", RUN[:6]).err.startswith("pinned ")
    assert "unpinned" in cli("workflow", "keep", RUN[:6], "--undo").err
    assert json.loads(cli("workflow", "keep", RUN[:6], "--json").out)["kept"] is True
