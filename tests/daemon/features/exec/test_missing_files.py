"""A command is refused if it names a file that its job would not find, and the advice of the refusal works."""

import os
import re
import shlex
import tarfile
from pathlib import Path

import pytest

from coterie.lists.plan import Item
from coterie_protocols.errors import UserError
from support.exec_submission import BLOB_BYTES_MAX, Submitted
from support.git_repository import WorkTree

IGNORED = ("rows/a.csv", "rows/b.csv", "build/app", "run.log", "data/x.bin", "node_modules/x/cli.js", ".env")
SCRIPTS = {
    "total.py": "import glob  # it's here\nprint(glob.glob('rows/*'))\n",
    "format.py": 'open(f"rows/{name}.csv")\n',
    "tools/near.py": 'Path(__file__).with_name("tool.log")\n',
    "count.sh": 'echo "$1 $(diff rows/a.csv "$1" | wc -l)"\n',
    "innocent.py": '"""Reads\n\'rows/a.csv\'."""\n# "run.log"\nprint("*" * 3, ".*", "*/*", "/", "rows", f"{a}.log")\n',
}


@pytest.fixture(autouse=True)
def clone(tmp_path, monkeypatch) -> WorkTree:
    tree = WorkTree.create(tmp_path / "clone")
    rules = "rows/\nbuild/\n*.log\ndata/*.bin\nnode_modules/\n.venv/\n.env\n"
    tree.commit({".gitignore": rules, "data/.gitkeep": "", "src/main.c": "", "out/.gitkeep": "", **SCRIPTS})
    tree.write(dict.fromkeys((*IGNORED, "tools/tool.log", "src/cc.log", ".venv/pyvenv.cfg", ".venv/bin/tool"), "A=1"))
    (tmp_path / "shared").mkdir()
    (tmp_path / "shared" / "a").write_text("shared")
    monkeypatch.chdir(tree.directory)
    os.symlink("../shared", "to-directory")
    os.symlink(tmp_path / "shared" / "a", "to-file")
    os.symlink("rows/a.csv", "to-ignored")
    os.symlink("src", "to-source")
    return tree


def submit(command: str) -> Submitted:
    return Submitted(shlex.split(command))


def refuse(command: str) -> UserError:
    with pytest.raises(UserError) as raised:
        submit(command)
    return raised.value


def list_sent_files() -> set[str]:
    with tarfile.open("../source.tar") as tar:
        return {entry.name for entry in tar if entry.isreg()}


@pytest.mark.parametrize(
    ("command", "included", "sent"),
    [
        ("cat run.log", "run.log", "run.log"),
        ("x --in=rows/a.csv", "rows/a.csv", "rows/a.csv"),
        ("ls rows/", "rows", "rows/b.csv"),
        ("ls data/", "data", "data/x.bin"),
        ("build/app", "build/app", "build/app"),
        ("sh -c 'cat rows/*|wc -l'", "rows", "rows/b.csv"),
        ("sh -c 'wc <run.log'", "run.log", "run.log"),
        ("python3 -c 'open(\"run.log\")'", "run.log", "run.log"),
        ("python3 total.py", "rows", "rows/b.csv"),
        ("python3 -m total", "rows", "rows/b.csv"),
        ("sh -c 'uv run total.py | sort'", "rows", "rows/b.csv"),
        ("python3 format.py", "rows", "rows/b.csv"),
        ("python3 tools/near.py", "tools/tool.log", "tools/tool.log"),
        ("sh count.sh", "rows/a.csv", "rows/a.csv"),
        ("cat to-file", "to-file", "to-file"),
        ("cat to-ignored", "to-ignored", "to-ignored"),
        ("cat to-directory/a", "to-directory/a", "to-directory/a"),
        ("ls to-directory/", "to-directory", "to-directory/a"),
        ("--each ../list cat", "rows", "rows/b.csv"),
        ("--each-row ../list cat", "rows/b.csv", "rows/b.csv"),
    ],
)
def test_a_named_file_must_be_included_or_excluded(capsys, command: str, included: str, sent: str) -> None:
    Path("../list").write_text("rows/a.csv\nrows/b.csv\n")
    inclusion, exclusion = re.findall(r"add (--[^;]*)", refuse(command).hint)
    assert inclusion == f"--include {included}"
    submit(f"{inclusion} {command}")
    assert sent in list_sent_files()
    submit(f"{exclusion} {command}")
    assert sent not in list_sent_files()
    assert "warning" not in capsys.readouterr().err


@pytest.mark.parametrize(
    "command",
    [
        "make build",
        "cc -Isrc/ src/main.c to-source/main.c to-source/ . ./ missing/file /etc/passwd /tmp/",
        "python3 innocent.py",
        "wc -l total.py",
        "python3 -m ruff check total.py",
        "sh -c 'echo $((2 * 3)) > run.log'",
        "node node_modules/x/cli.js",
        ".venv/bin/tool",
        "--output rows python3 total.py",
        "--state rows --output rows python3 total.py",
        "--env-file .env x .env",
        "--setup 'make -C build' build/app",
        "--each-file 'rows/*' x rows/ {} rows/{/}.gz",
        "--each-file rows/a.csv sh count.sh",
        "--each-file 'src/*.c' --output out cp {} out/",
        "--exclude '*.csv' python3 total.py",
        "--output rows --include rows/a.csv cat rows/a.csv",
        "--on has-0.8 --exclude ../shared cat ../shared/a",
    ],
)
def test_a_command_that_lacks_nothing_is_submitted(capsys, command: str) -> None:
    assert submit(command).jobs
    assert "warning" not in capsys.readouterr().err


@pytest.mark.parametrize(
    ("command", "advice"),
    [
        ("cat .env", "add --secret-file .env"),
        ("--include absent true", "check the pattern"),
        ("--apply --each-file 'src/*.c' --output rows --include rows/a.csv true", "check the pattern"),
        ("cat ../shared/a", "--exclude ../shared/a"),
        ("sh -c 'cat {top}/shared/* | wc'", "copy it into the project"),
        ("python3 {top}/clone/total.py", "write it as total.py"),
        ("x --to={top}/alias/new/file", "write it as new/file"),
        ("--output out sh -c 'date >{top}/clone/out/a'", "write it as out/a"),
        ("--output out python3 absolute.py", "write it as out"),
        ("--each ../list cat", "write it as total.py"),
        ("--output ../text sh -c 'date >../text/a'", "separate argument"),
        ("--each-file 'rows/*' --output src cp {{}} src", "--exclude ./src"),
    ],
)
def test_other_paths_that_would_lead_nowhere_are_refused(tmp_path, command: str, advice: str) -> None:
    (tmp_path / "alias").symlink_to("clone")
    Path("../list").write_text(f"{tmp_path}/clone/total.py\n")
    Path("absolute.py").write_text(f"OUT = Path('{tmp_path}/clone/out')")
    assert advice in refuse(command.format(top=tmp_path)).hint


def test_items_that_are_rewritten_can_be_absolute(tmp_path) -> None:
    Path("../list").write_text(f"{tmp_path}/clone/out/a\n")
    assert submit("--each ../list --output out touch").jobs


def test_a_descriptor_is_no_name_of_the_file_that_it_has_here() -> None:
    with open("errors.txt", "w") as file:
        assert submit(f"sh -c 'echo >/dev/fd/{file.fileno()}'").jobs


def test_many_files_get_one_pattern(clone) -> None:
    clone.write({f"{number}.log": "" for number in range(9)})
    assert "add --include '*.log';" in refuse("sh -c 'cat *.log'").hint


def test_an_included_link_gives_no_secrets_away() -> None:
    os.symlink(Path(".env").absolute(), "rows/settings")
    submit("--include rows true")
    assert "rows/settings" not in list_sent_files()


def test_an_included_input_is_in_the_tree_also_outside_git(tmp_path, monkeypatch) -> None:
    monkeypatch.chdir(tmp_path / "shared")
    Path("b").touch()
    assert "only its own input" in refuse("--each-file '*' diff a").message
    items = submit("--each-file '*' --include a diff a").read("command.items", "items.jsonl").splitlines()
    assert [Item.decode(item).file.pieces is None for item in items] == [True, False]
    assert list_sent_files() == {"a"}


def test_the_advice_for_another_items_input_skips_no_item() -> None:
    command = "--each-file 'rows/*' sh count.sh"
    assert re.findall(r"add (--[^;]*)", refuse(command).hint) == ["--include rows/a.csv"]
    submit(f"--include rows/a.csv {command}")
    assert "rows/a.csv" in list_sent_files()


def test_a_tracked_input_that_does_not_fit_is_refused_only_if_it_is_named(clone) -> None:
    clone.commit({"src/large.c": "x" * BLOB_BYTES_MAX})
    assert submit("--each-file 'src/*.c' cc").jobs
    assert "--include src/main.c" in refuse("--each-file 'src/*.c' diff src/main.c").hint
