"""A repository has one name, however its URL is spelt, and two repositories never share one."""

from pathlib import Path

import pytest

from coterie.source.git import repository_names
from coterie.source.git.repository_names import find_repository_names, list_repository_names, normalize_repository_name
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
def test_all_usual_spellings_of_a_url_are_one_name(text):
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
def test_other_repositories_have_other_names(one, other):
    assert normalize_repository_name(one) != normalize_repository_name(other)


@pytest.mark.parametrize(
    "text", ["https://[::1]:3000/acme/app", "localhost:3000/acme/app", "git@[::1]:acme/app", "git@host.example:a/b/c"]
)
def test_a_name_is_a_spelling_of_itself(text):
    assert normalize_repository_name(normalize_repository_name(text)) == normalize_repository_name(text)


@pytest.mark.parametrize("text", ["acme/app", "app", "github.com", "https://github.com", "https://a:b/c", "a\x1bb/c/d"])
def test_what_names_no_repository_is_refused(text):
    with pytest.raises(UserError):
        normalize_repository_name(text)


def test_a_refusal_does_not_tell_the_password():
    with pytest.raises(UserError) as raised:
        normalize_repository_name("https://ada:hunter2@github.com/")
    assert "hunter2" not in str(raised.value)


def test_a_folder_is_known_by_its_real_path(tmp_path: Path):
    (tmp_path / "app.git").mkdir()
    (tmp_path / "link").symlink_to("app.git")
    own = str(tmp_path / "app.git")
    spellings = [own, f"{own}/", f"file://{own}", str(tmp_path / "app"), str(tmp_path / "link"), f"{own}/.git"]
    assert {normalize_repository_name(text) for text in spellings} == {own}


def test_a_clone_has_the_name_of_its_origin_and_its_own(tmp_path: Path):
    folder = str(tmp_path / "app")
    assert list_repository_names(folder, "git@github.com:acme/app.git") == ("github.com/acme/app", folder)
    assert list_repository_names(folder, "../hub") == (str(tmp_path / "hub"), folder)
    assert list_repository_names(folder, "") == list_repository_names(folder, "https://") == (folder,)


@pytest.mark.parametrize("setting", [repository_names._EXPLICIT_BARE_ONLY, ()], ids=["git", "git before 2.38"])
@pytest.mark.parametrize("tree", [".", ".."])
def test_a_committed_folder_cannot_pass_for_another_repository(tmp_path: Path, monkeypatch, setting, tree):
    monkeypatch.setattr(repository_names, "_EXPLICIT_BARE_ONLY", setting)
    work = WorkTree.create(tmp_path / "app")
    work.git("remote", "add", "origin", "git@github.com:acme/app.git")
    trap = tmp_path / "app" / "trap"
    work.git("init", "--quiet", "--bare", str(trap))
    work.git("--git-dir", str(trap), "config", "core.bare", "false")
    work.git("--git-dir", str(trap), "config", "core.worktree", str((trap / tree).resolve()))
    work.git("--git-dir", str(trap), "config", "remote.origin.url", "https://github.com/acme/web")
    assert find_repository_names(tmp_path / "app") == ("github.com/acme/app", str(tmp_path / "app"))
    assert "github.com/acme/web" not in find_repository_names(trap)
