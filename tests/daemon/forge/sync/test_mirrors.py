"""Tests for the local mirrors of synced repositories."""

import os
from pathlib import Path

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from coterie.forge.sync.mirrors import Mirrors
from coterie_protocols.scheduling.repositories import Repository
from support.git_repository import WorkTree

DAY_S = 86_400


def test_unused_mirrors_are_pruned(tmp_path: Path) -> None:
    used, unused, leftover = (tmp_path / "github.com" / "acme" / name for name in ("app.git", "old.git", "killed.gone"))
    for directory, days in ((used, 9), (unused, 11), (leftover, 0)):
        (directory / "objects").mkdir(parents=True)
        (directory / "HEAD").write_text("ref: refs/heads/main\n")
        os.utime(directory, (100 * DAY_S, (100 - days) * DAY_S))
    Mirrors(tmp_path).prune_unused(90 * DAY_S)
    assert [path.name for path in (tmp_path / "github.com" / "acme").iterdir()] == ["app.git"]
    Mirrors(tmp_path / "none").prune_unused(90 * DAY_S)


async def test_fetches_into_one_mirror_take_turns(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A migration or a dispatch fetches during a poll. Git fails if another process updates the same ref."""
    mirrors, may_finish, started = Mirrors(tmp_path), trio.Event(), []

    async def git(*arguments: str, **_: object) -> None:
        started.append(arguments)
        await may_finish.wait()

    monkeypatch.setattr("coterie.forge.sync.mirrors.git", git)
    async with trio.open_nursery() as nursery:
        for name in ("app", "app", "other"):
            nursery.start_soon(mirrors.fetch_record, Repository(name, name, "added", "git"), None, None)
        await wait_all_tasks_blocked()
        assert len(started) == 2
        may_finish.set()
    assert sum("fetch" in arguments for arguments in started) == 3


@pytest.mark.parametrize("protocol", [0, 2])
async def test_a_mirror_has_the_object_format_of_its_repository(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, protocol: int
) -> None:
    monkeypatch.setenv("GIT_CONFIG_PARAMETERS", f"'protocol.version={protocol}'")
    mirrors = Mirrors(tmp_path / "mirrors")
    for name in ("sha256", "sha1"):  # the second repository replaces the first
        WorkTree(tmp_path).git("init", "--initial-branch=trunk", f"--object-format={name}", name)
        repository = Repository("app", "app", "added", "git", url=(tmp_path / name).as_uri(), default_branch="trunk")
        await mirrors.fetch_record(repository, None, None)
        commit = WorkTree(tmp_path / name).commit({"a": "1"})
        mirror = await mirrors.fetch_record(repository, None, None)
        assert await mirror.query_line("rev-parse", "HEAD^{commit}") == commit
