"""Tests which changes to local files give a workflow's `requirements` a new environment."""

import shutil
from pathlib import Path

import pytest

from coterie.generated.packages import compute_key

MODULE, WHEEL = "lib/src/module.py", "wheels/a-1-py3-none-any.whl"
FILES = {
    **dict.fromkeys((MODULE, WHEEL, "my lib/module.py", "a-1.tar.gz", "common/module.py", "flow.py"), ""),
    **dict.fromkeys(("lib/.git/index", "lists/near/a.whl", "lists/deep/pins.txt", "wheels/index.html"), ""),
    "lists/first.txt": "# a comment \\\n-r \\\n  deep/second.txt  # it's nested\n-f near\n",
    "lists/deep/second.txt": "--constraint=pins.txt\n-r ../first.txt\n./lib\n--find-links wheels\n",
}


@pytest.fixture(autouse=True)
def tree(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    root = tmp_path / "tree"
    for name, text in {**FILES, "../machine/a.whl": ""}.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)
    for name, target in {"shared": "../common", "cycle": ".", "loop": "loop"}.items():
        (root / "lib" / name).symlink_to(target)
    (root / "windows.txt").write_text("./lib\r\n", encoding="utf-16")
    monkeypatch.chdir(root)
    monkeypatch.setenv("TREE", str(root))
    return root


def changes_key(line: str, name: str) -> bool:
    before = compute_key([line])
    with open(name, "a") as file:
        file.write("six\n")
    return compute_key([line]) != before


@pytest.mark.parametrize(
    "line",
    [
        *(".", ".[test]", "./lib", "lib/", "./lib[a,b] ; os_name == 'posix'", "./lib --config-settings a=b"),
        *("-e lib", "-e./lib[a]", "--editable=file:lib#egg=a", "file:lib", "a[b] @ file://${TREE}/lib ; os_name"),
        *("a@file://localhost${TREE}#subdirectory=lib", "a @ git+file://${TREE}/lib@main"),
        *("-rlists/first.txt", "-r file://${TREE}/lists/first.txt", "--requirement windows.txt"),
    ],
)
def test_an_edited_package_changes_the_key(line: str) -> None:
    assert changes_key(line, MODULE)


@pytest.mark.parametrize(
    ("line", "name"),
    [
        *((line, "my lib/module.py") for line in ("./my lib", "-e 'my lib'", "file:my%20lib")),
        *((line, WHEEL) for line in (f"{WHEEL}[a]", "--no-index -f wheels", "-f wheels/index.html", "-i file:wheels")),
        *(("-r lists/first.txt", name) for name in ("lists/deep/pins.txt", "lists/near/a.whl", WHEEL)),
        ("a-1.tar.gz", "a-1.tar.gz"),
        ("./lib", "lib/new.py"),
        ("./lib", "common/module.py"),
        ("-f ../machine", "../machine/a.whl"),
    ],
)
def test_other_files_that_pip_reads_change_the_key(line: str, name: str) -> None:
    assert changes_key(line, name)


@pytest.mark.parametrize(
    ("line", "name"),
    [
        *((line, "flow.py") for line in ("-r lists/first.txt", "-r missing", "-e 'lib", "--pre", "x" * 5000 + "==1")),
        *((line, MODULE) for line in ("lib", "lib[a]", "lib==1", "a  # ./lib", "a @ https://example.org/lib")),
        ("./lib", "lib/.git/index"),
    ],
    ids=lambda value: value[:30],
)
def test_unrelated_files_keep_the_key(line: str, name: str) -> None:
    assert not changes_key(line, name)


def test_a_renamed_module_changes_the_key() -> None:
    before = compute_key(["./lib"])
    Path(MODULE).rename("lib/src/other.py")
    assert compute_key(["./lib"]) != before


def test_only_an_editable_package_ties_the_key_to_its_checkout(tree: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    copied, editable = compute_key(["./lib"]), compute_key(["-e ./lib"])
    monkeypatch.chdir(shutil.copytree(tree, tree.with_name("other"), symlinks=True, copy_function=shutil.copy))
    assert compute_key(["./lib"]) == copied
    assert compute_key(["-e ./lib"]) != editable
