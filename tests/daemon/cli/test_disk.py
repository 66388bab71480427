"""`coterie disk` and `coterie workflow keep`, against a daemon that has one log."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from support.cli_runner import Cli, open_cli
from support.fake_daemon import RUN, FakeDaemon, FakeDisk, make_run_view, serve_fake_daemon


@pytest.fixture
def disk() -> FakeDisk:
    return FakeDisk()


@pytest.fixture
def cli(
    disk: FakeDisk, tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> Iterator[Cli]:
    double = FakeDaemon()
    double.run_views = {RUN: make_run_view(RUN)}
    with open_cli(serve_fake_daemon(double, tmp_path, disk=disk), capsys, monkeypatch) as made:
        yield made


def test_it_shows_who_takes_what(cli: Cli, disk: FakeDisk) -> None:
    shown = cli("disk").out
    assert "/data: 1 GiB of the disk are free" in shown
    assert ["logs", "3", "MiB", "1", "30", "days"] in [line.split() for line in shown.splitlines()]
    assert f"kept for good: {RUN[:8]}" in shown
    assert "until you decide" not in shown
    disk.found_bytes = 2**21
    assert "2 MiB of earlier runs stay until you decide: `coterie disk free`" in cli("disk").out
    assert json.loads(cli("disk", "--json").out)["found_bytes"] == 2**21


def test_room_is_made_now(cli: Cli, disk: FakeDisk) -> None:
    assert "1 file of 3 MiB went after 30 days" in cli("disk", "free", "1MiB").out
    assert "1 file of 3 MiB would go after 30 days" in cli("disk", "free", "1MiB", "--dry-run").out
    assert "nothing to remove" in cli("disk", "free").err
    assert "no more can go" in cli("disk", "free", "5GiB").err
    assert disk.requests == [(2**20, False), (2**20, True), (0, False), (5 * 2**30, False)]
    wrong = cli("disk", "free", "much")
    assert wrong.code == 2
    assert "512MB or 2GiB" in wrong.err


def test_a_run_is_kept_and_goes_by_age_again(cli: Cli) -> None:
    assert "is kept for good" in cli("workflow", "keep", RUN[:6]).err
    assert "goes by age again" in cli("workflow", "keep", RUN[:6], "--undo").err
    assert json.loads(cli("workflow", "keep", RUN[:6], "--json").out)["kept"] is True
