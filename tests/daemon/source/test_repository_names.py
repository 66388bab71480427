"""Tests that all URLs of a repository map to one name, and that different repositories get different names."""

from pathlib import Path

import pytest

from coterie.source.git import repository_names
from coterie.source.git.repository_names import (
    find_repository_names,
    list_repository_names,
    normalize_repository_name,
)
from coterie_protocols.errors import UserError
from support.git_repository import WorkTree


@pytest.mark.parametrize(
    "text",
    [
        "github.com/acme/app",
        "https://github.com/acme/app",
        "https://github.com/Acme/App.git",
        "https://github.com/acme/app.git/",
        "https://ada:t0ken@github.com:443/acme/app.git\r\n",
        "git@github.com:acme/app.git",
        "github.com:acme/app.git",
        "ssh://git@github.com/acme/app.git",
        "ssh://git@github.com:22/acme//app",
        "git://GitHub.com/acme/app",
    ],
)
def test_equivalent_urls_have_the_same_name(text):
    assert normalize_repository_name(text) == "github.com/acme/app"


@pytest.mark.parametrize(
    ("one", "other"),
    [
        ("https://localhost:3000/acme/app", "https://localhost:4000/acme/app"),
        ("https://github.com/acme/app", "https://gitlab.com/acme/app"),
        ("git@host.example:3000/app", "https://host.example:3000/app"),
        ("https://github.com.example/acme/app", "https://github.com/acme/app"),
        ("https://github.com@example.org/acme/app", "https://github.com/acme/app"),
        ("https://github.com/acme/app2", "https://github.com/acme/app"),
    ],
)
def test_different_repositories_have_different_names(one, other):
    assert normalize_repository_name(one) != normalize_repository_name(other)


@pytest.mark.parametrize(
    "text", ["https://[::1]:3000/acme/app", "localhost:3000/acme/app", "git@[::1]:acme/app", "git@host.example:a/b/c"]
)
def test_normalization_is_idempotent(text):
    assert normalize_repository_name(normalize_repository_name(text)) == normalize_repository_name(text)


@pytest.mark.parametrize("text", ["acme/app", "app", "github.com", "https://github.com", "https://a:b/c", "a\x1bb/c/d"])
def test_rejects_invalid_repository_names(text):
    with pytest.raises(UserError):
        normalize_repository_name(text)


def test_error_does_not_reveal_the_password():
    with pytest.raises(UserError) as raised:
        normalize_repository_name("https://ada:hunter2@github.com/")
    assert "hunter2" not in str(raised.value)


def test_local_repository_is_named_by_its_real_path(tmp_path: Path):
    (tmp_path / "app.git").mkdir()
    (tmp_path / "link").symlink_to("app.git")
    real_path = str(tmp_path / "app.git")
    spellings = [
        real_path,
        f"{real_path}/",
        f"file://{real_path}",
        str(tmp_path / "app"),
        str(tmp_path / "link"),
        f"{real_path}/.git",
    ]
    assert {normalize_repository_name(text) for text in spellings} == {real_path}


def test_clone_is_named_by_its_origin_and_its_path(tmp_path: Path):
    directory = str(tmp_path / "app")
    assert list_repository_names(directory, "git@github.com:acme/app.git") == ("github.com/acme/app", directory)
    assert list_repository_names(directory, "../hub") == (str(tmp_path / "hub"), directory)
    assert list_repository_names(directory, "") == list_repository_names(directory, "https://") == (directory,)


@pytest.mark.parametrize("setting", [repository_names.EXPLICIT_BARE_ONLY, ()], ids=["git", "git before 2.38"])
@pytest.mark.parametrize("tree", [".", ".."])
def test_embedded_repository_cannot_spoof_another_origin(tmp_path: Path, monkeypatch, setting, tree):
    monkeypatch.setattr(repository_names, "EXPLICIT_BARE_ONLY", setting)
    work = WorkTree.create(tmp_path / "app")
    work.git("remote", "add", "origin", "git@github.com:acme/app.git")
    trap = tmp_path / "app" / "trap"
    work.git("init", "--quiet", "--bare", str(trap))
    work.git("--git-dir", str(trap), "config", "core.bare", "false")
    work.git("--git-dir", str(trap), "config", "core.worktree", str((trap / tree).resolve()))
    work.git("--git-dir", str(trap), "config", "remote.origin.url", "https://github.com/acme/web")
    assert find_repository_names(tmp_path / "app") == ("github.com/acme/app", str(tmp_path / "app"))
    assert "github.com/acme/web" not in find_repository_names(trap)
