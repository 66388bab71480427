"""Files of secrets and variables enter a source tree only as they were committed."""

import subprocess
import tarfile
from pathlib import Path

import pytest

from coterie.cli.workflow.pause_options import require_ignored_value_files
from coterie.cli.workflow.trial_runs import find_trial_changes, warn_if_workflow_pushes
from coterie.source.tree import pack_for_run
from coterie_protocols.errors import UserError


def git(root: Path, *arguments: str) -> None:
    subprocess.run(["git", "-c", "user.name=t", "-c", "user.email=t@example.org", *arguments], cwd=root, check=True)


def create_tree(root: Path, *, in_git: bool = True) -> Path:
    root.mkdir()
    (root / ".env").write_text("A=committed\n")
    (root / ".gitattributes").write_text(".env eol=crlf\n")
    if in_git:
        git(root, "init", "-q")
        git(root, "add", "-A")
        git(root, "commit", "-qm", "Start")
    for name in (".env", ".secrets", ".vars", "prod [1].cfg"):
        (root / name).write_text("A=private\n")
    return root


def pack(root: Path) -> dict[str, bytes]:
    out = root.parent / "source.tar"
    pack_for_run(root, out, [], for_others=True, value_files=[root / "prod [1].cfg"])
    with tarfile.open(out) as tar:
        return {entry.name: file.read() for entry in tar if entry.isreg() and (file := tar.extractfile(entry))}


def test_value_files_enter_a_source_tree_only_as_committed(tmp_path: Path) -> None:
    root = create_tree(tmp_path / "app")
    git(root, "add", ".vars")
    (root / "notes.txt").write_text("draft")
    files = pack(root)
    assert files.keys() == {".env", ".gitattributes", "notes.txt", ".git/facts", ".git/pack"}
    assert files[".env"] == b"A=committed\n"
    git(tmp_path, "init", "-q", "unpacked")
    subprocess.run(["git", "unpack-objects", "-q"], cwd=tmp_path / "unpacked", input=files[".git/pack"], check=True)
    objects = subprocess.check_output(["git", "cat-file", "--batch", "--batch-all-objects"], cwd=tmp_path / "unpacked")
    assert b"draft" in objects
    assert b"private" not in objects


def test_value_files_and_their_link_targets_are_excluded_outside_git(tmp_path: Path) -> None:
    root = create_tree(tmp_path / "app", in_git=False)
    (root / ".secrets").rename(root / "actual")
    (root / ".secrets").symlink_to("actual")
    assert pack(root).keys() == {".gitattributes"}


def test_a_tracked_target_of_a_value_file_travels_only_as_committed(tmp_path: Path) -> None:
    root = create_tree(tmp_path / "app")
    (root / "sub").mkdir()
    (root / "sub" / ".env").symlink_to("../.gitattributes")
    (root / ".gitattributes").write_text("private\n")
    assert pack(root)[".gitattributes"] == b".env eol=crlf\n"


def test_debug_run_refuses_a_value_file_that_a_retry_would_copy(tmp_path: Path) -> None:
    root = create_tree(tmp_path / "app")
    files = [root / "prod [1].cfg", root / ".secrets"]
    with pytest.raises(UserError, match=r"would copy prod \[1\].cfg"):
        require_ignored_value_files(root, files)
    (root / ".gitignore").write_text("prod*\n")
    require_ignored_value_files(root, files)


def test_value_files_alone_do_not_make_a_trial_run(tmp_path: Path) -> None:
    root = create_tree(tmp_path / "app")
    assert find_trial_changes(root, [root / "prod [1].cfg"]) == []
    assert find_trial_changes(root, []) == ["prod [1].cfg"]


@pytest.mark.parametrize(
    ("step", "warns"),
    [
        ("run: git -c user.name=bot \\\n  push", True),
        ("uses: peaceiris/actions-gh-pages@v4", True),
        ("- run: git commit -am Update && git push", True),
        ("  git -c user.name=bot push origin HEAD", True),
        ("- uses: stefanzweifel/git-auto-commit-action@v5", True),
        ("- run: git status; docker push app", False),
        ("- run: git stash push", False),
        ("# git push", False),
    ],
)
def test_warns_before_a_workflow_pushes_from_a_dirty_tree(
    step: str, warns: bool, capsys: pytest.CaptureFixture[str]
) -> None:
    warn_if_workflow_pushes([f"on: push\n{step}\n"], [])
    assert capsys.readouterr().err == ""
    warn_if_workflow_pushes([f"on: push\n{step}\n"], ["notes.txt"])
    assert ("notes.txt" in capsys.readouterr().err) == warns


@pytest.mark.parametrize("in_git", [True, False])
def test_value_files_are_excluded_in_subdirectories_and_nested_clones(tmp_path: Path, in_git: bool) -> None:
    root = create_tree(tmp_path / "app", in_git=in_git)
    for nested in (create_tree(root / "plain", in_git=False), create_tree(root / "clone")):
        (nested / ".vars").unlink()
        (nested / ".vars").symlink_to("prod [1].cfg")
    if in_git:
        git(root, "add", "plain/.secrets")
    files = pack(root)
    assert {"plain/.gitattributes", "clone/.gitattributes"} <= files.keys()
    assert [name for name, content in files.items() if b"private" in content] == []
