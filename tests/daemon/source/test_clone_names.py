"""Tests that a repository has one name, whether its runs are submitted from a clone or started by a poller."""

from pathlib import Path

import pytest

from coterie.actions.runner.caches import get_cache_scopes
from coterie.cli.workflow.git_facts import read_git_facts
from coterie.forge.repositories.directories import derive_repository_name
from coterie.forge.repositories.git import open_repository
from coterie.source.git.origin_paths import list_origin_paths
from coterie.source.git.repository_names import (
    build_repository_facts,
    choose_recorded_name,
    derive_full_name,
    find_repository_names,
)
from coterie_protocols.workflow.authority.repository_scope import get_repository_scope
from coterie_protocols.workflow.model import Submission
from coterie_protocols.workflow.planning.plan import plan_workflow
from support.git_repository import WorkTree

PLAN = plan_workflow("ci.yml", "on: push\njobs: {a: {runs-on: x, steps: [{run: make}]}}", event="push")


def make_clone(directory: Path, origin: str) -> WorkTree:
    """Create the bare repository `git/Shop.git` under `directory`, and a clone with the given URL for it."""
    directory.mkdir(exist_ok=True)
    WorkTree(directory).git("init", "--quiet", "--initial-branch=main", "checkout")
    work = WorkTree(directory / "checkout")
    work.commit({"a": "a"})
    work.git("clone", "--quiet", "--bare", ".", "../git/Shop.git")
    work.git("remote", "add", "origin", origin.format(directory))
    (directory / "link").symlink_to("git/Shop.git")
    return work


@pytest.mark.parametrize(
    "origin",
    ["{}/git/Shop.git", "{}/git/Shop.git/", "{}/git/Shop", "file://{}/git/Sho%70.git", "../git/Shop.git", "../link"],
)
async def test_every_spelling_of_a_local_origin_gives_the_name_of_its_pushes(tmp_path: Path, origin: str) -> None:
    work = make_clone(tmp_path, origin)
    assert read_git_facts(work.directory).repository == "Shop"
    for directory in (tmp_path / "git/Shop.git", work.directory):
        assert await derive_repository_name(await open_repository(directory)) == "Shop"


def test_a_tilde_in_an_origin_is_the_home_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    work = make_clone(tmp_path, "~/link")
    monkeypatch.setenv("HOME", str(tmp_path))
    assert find_repository_names(work.directory)[0] == str(tmp_path / "git/Shop.git")


@pytest.mark.parametrize(
    ("origin", "name"),
    [
        ("", "checkout"),
        ("/srv/shop", "shop"),
        ("/srv/shop/.git/", "shop"),
        ("git@example.org:Office/Tools.git", "Office/Tools"),
        ("https://example.org/office/tools", "office/tools"),
        ("https://example.org/group/office/tools.git/", "office/tools"),
        ("ssh://git@example.org:2222/office/tools.git", "office/tools"),
        ("example.org:office/tools", "office/tools"),
        ("git@example.org:tools.git", "tools"),
        ("ssh://git@example.org/tools.git", "tools"),
        ("https://ada:t0ken@example.org/tools.git?key=t0ken", "tools"),
    ],
)
def test_derives_the_name_from_the_origin(origin: str, name: str) -> None:
    assert derive_full_name("/home/ada/checkout", origin) == name


def test_repositories_with_the_same_name_share_no_secrets_caches_or_groups(tmp_path: Path) -> None:
    clones = [make_clone(tmp_path / owner, "../git/Shop.git").directory for owner in ("ada", "bob")]
    first, second = (Submission(PLAN, "push", {}, {}, read_git_facts(clone)) for clone in clones)
    assert first.git.repository == second.git.repository
    assert set(find_repository_names(clones[0])).isdisjoint(find_repository_names(clones[1]))
    assert set(get_cache_scopes(first)).isdisjoint(get_cache_scopes(second))
    assert get_repository_scope(first.git) != get_repository_scope(second.git)


@pytest.mark.parametrize(
    ("recorded", "name"),
    [
        ({}, "shop"),
        ({"acme/store": ["/srv/git/shop.git"]}, "acme/store"),
        ({"watched": ["/srv/git/shop.git", "/home/bob/shop"]}, "watched"),
        ({"watched": ["/srv/git/shop.git", "/home/bob/shop"], "added": ["/srv/git/shop.git"]}, "added"),
        ({"added": ["/srv/git/shop.git"], "own": ["/home/ada/shop"]}, "own"),
        ({"Shop": ["/srv/other/shop.git"]}, "git/shop"),
        (
            {"shop": ["/a/shop.git"], "git/shop": ["/b/git/shop.git"]},
            f"{build_repository_facts(['/srv/git/shop.git']).folder}/shop",
        ),
        ({"shop": ["shop"]}, "shop"),  # another member watches it at an unpublished path, so it may be this one
    ],
)
def test_a_clone_takes_its_recorded_name_but_never_that_of_another_repository(recorded, name) -> None:
    assert choose_recorded_name(("/srv/git/shop.git", "/home/ada/shop"), recorded) == name


def test_a_checked_out_commit_is_dependabots_until_the_default_branch_has_it(tmp_path: Path) -> None:
    work, branch = make_clone(tmp_path, "../link"), "dependabot/pip/trio-1"
    work.git("checkout", "--quiet", "--detach")
    work.commit({"a": "b"})
    assert not read_git_facts(work.directory).dependabot_ref
    work.git("update-ref", f"refs/remotes/origin/{branch}", "HEAD")
    assert read_git_facts(work.directory).dependabot_ref == f"refs/heads/{branch}"
    work.git("switch", "--quiet", "--create", "review")
    assert read_git_facts(work.directory).dependabot_ref == f"refs/heads/{branch}"
    work.git("update-ref", "refs/heads/main", "HEAD")
    assert not read_git_facts(work.directory).dependabot_ref


def test_worktrees_and_clones_without_an_origin_take_the_name_of_their_repository(tmp_path: Path) -> None:
    work = WorkTree.create(tmp_path / "solo")
    work.commit({"a": "a"})
    work.git("worktree", "add", "--quiet", "-b", "topic", "../linked")
    work.git("clone", "--quiet", "--origin", "upstream", ".", "../clone")
    recorded = {"team/custom": [str(work.directory)]}
    for directory, default in ((tmp_path / "linked", "solo"), (tmp_path / "clone", "clone")):
        assert read_git_facts(directory, lambda: recorded).repository == "team/custom"
        assert read_git_facts(directory).repository == default
        assert find_repository_names(directory) == (str(directory),)
    assert choose_recorded_name([str(tmp_path / "linked")], {**recorded, "own": [str(tmp_path / "linked")]}) == "own"


@pytest.mark.slow
def test_clones_of_clones_and_worktrees_take_the_name_of_their_repository(tmp_path: Path) -> None:
    work = WorkTree.create(tmp_path / "solo")
    work.commit({"a": "a"})
    work.git("worktree", "add", "--quiet", "-b", "topic", "../linked")
    for origin, clone in (("linked", "of-linked"), ("solo", "first"), ("first", "second"), ("second", "third")):
        work.git("clone", "--quiet", f"../{origin}", f"../{clone}")
    recorded = {"team/custom": [str(work.directory)]}
    for directory in (tmp_path / "of-linked", tmp_path / "second", tmp_path / "third"):
        assert read_git_facts(directory, lambda: recorded).repository == "team/custom"
        assert read_git_facts(directory).repository == "solo"
        assert str(work.directory) not in find_repository_names(directory), "its secrets are not shared"
    assert derive_full_name(str(tmp_path / "third"), "../second") == "solo"
    nearer = {**recorded, "fork": [str(work.directory), str(tmp_path / "first")]}
    assert read_git_facts(tmp_path / "third", lambda: nearer).repository == "fork"
    work.git("remote", "add", "origin", "../second")  # a cycle
    assert read_git_facts(tmp_path / "third", lambda: recorded).repository == "team/custom"


def test_a_job_gets_neither_the_credentials_of_a_local_origin_nor_its_links(tmp_path: Path) -> None:
    work, origin = make_clone(tmp_path, "../link"), tmp_path / "git/Shop.git"
    assert origin / "config" in list_origin_paths(work.directory)
    work.git("config", "--file", str(origin / "config"), "remote.backup.url", "https://ada:t0ken@example.org/shop")
    (origin / "lfs").mkdir()
    (origin / "lfs/objects").symlink_to(tmp_path)
    assert list_origin_paths(work.directory) == [origin / name for name in ("HEAD", "objects", "packed-refs", "refs")]
    for url in (str(tmp_path), "https://example.org/acme/app"):
        work.git("remote", "set-url", "origin", url)
        assert list_origin_paths(work.directory) == []
