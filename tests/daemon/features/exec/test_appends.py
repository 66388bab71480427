"""A list is refused if its empty output directories would lose rows that a file has at home."""

import shlex
from pathlib import Path

import pytest

from coterie_protocols.errors import UserError
from support.exec_submission import Submitted

SCRIPTS = {
    "joined.py": 'open(os.path.join("out", name), "a")\n',
    "argument.py": 'with open(sys.argv[1], mode="a") as file: pass\n',
    "crawl.py": 'open(os.environ["COTERIE_ADD"], "a")\nopen(f"out/{name}", "w")\n',
    "insert.py": 'sqlite3.connect(f"out/{name}.db")\n',
    "count.sh": "echo 1 | tee -a out/count\n",
}
APPENDING = [
    """sh -c 'echo row >>"out/$1.txt"' sh {}""",
    """sh -c 'echo row >> "$1"' sh out/{}.txt""",
    "python3 joined.py",
    "python3 argument.py out/{}.txt",
    "python3 insert.py",
    "sqlite3 out/{}.db 'insert into t values (1)'",
]


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch) -> None:
    (tmp_path / "project/out").mkdir(parents=True)
    monkeypatch.chdir(tmp_path / "project")
    for name, text in {"items": "a\nb\n", **SCRIPTS}.items():
        Path(name).write_text(text)


def submit(command: str) -> Submitted:
    return Submitted(shlex.split(f"--each items --output out {command}"))


def write_results() -> None:
    for name in ("a.txt", "a.db"):
        Path("out", name).write_text("row\n")


@pytest.mark.parametrize("command", APPENDING)
def test_a_second_run_that_would_drop_the_rows_of_the_first_is_refused(command) -> None:
    assert submit(command).jobs
    write_results()
    with pytest.raises(UserError, match=r"may add to out/a\."):
        submit(command)
    assert submit(f"--force {command}").jobs


@pytest.mark.parametrize("command", ["sh -c 'echo 1 >>out/count'", "sh count.sh"])
def test_items_cannot_append_to_one_file(command) -> None:
    with pytest.raises(UserError, match="the items append to out/count"):
        submit(command)
    assert submit(f"--batch-size 2 {command}").jobs


@pytest.mark.parametrize(
    "command",
    [
        """sh -c 'echo head >"out/$1.txt"; echo row >>"out/$1.txt"' sh {}""",
        """sh -c 'echo "$1" >>"$COTERIE_ADD"; echo $((4 >> 1)) >"$1"' sh out/{}.txt""",
        """sh -c 'echo row >>"out/logs/$1"' sh {}""",
        "python3 crawl.py",
        "cp items out/{}.txt",
    ],
)
def test_other_commands_replace_their_results(command) -> None:
    write_results()
    assert submit(command).jobs
