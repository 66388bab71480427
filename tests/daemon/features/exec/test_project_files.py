"""Which files of a project travel, and what `coterie exec` says about the others before it submits."""

import json
import shlex
from pathlib import Path

import pytest

from coterie.features.exec.options import name_output
from coterie.features.exec.send.tree import LocalTree
from coterie.formats.generated_steps import PROJECT_VARIABLE
from coterie_protocols.errors import UserError
from support.exec_submission import BLOB_BYTES_MAX, Submitted


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    for name in (
        "project/main.py",
        "project/data/a.bin",
        "project/src/data/b",
        "project/.env",
        "scans/x/1.png",
        "home/a",
    ):
        write(tmp_path / name)
    monkeypatch.chdir(tmp_path / "project")
    return tmp_path / "project"


def write(path: Path, text: str = "") -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)


def submit(command: str) -> Submitted:
    return Submitted(shlex.split(command))


def read_invocation(submitted: Submitted, job: str = "command") -> dict:
    return json.loads(submitted.jobs[job]["steps"][-1]["env"]["COTERIE_EXEC"])


@pytest.mark.parametrize(
    ("pattern", "left"),
    [("data", set()), ("./data/", {"src/data/b"}), ("*.bin", {"src/data/b"}), ("src/*", {"data/a.bin"})],
)
def test_excluded_files_stay_here(tmp_path, pattern: str, left: set[str]) -> None:
    tree = LocalTree([], None, [pattern])
    tree.pack_source(tmp_path / "source.tar", (), ())
    assert tree.packed == {"main.py", *left}


def test_an_oversized_tree_names_its_largest_file_with_a_hint_that_works() -> None:
    write(Path("data/[big] one"), "x" * BLOB_BYTES_MAX)
    with pytest.raises(UserError, match=r"largest files are data/\[big\] one \(") as raised:
        submit("true")
    assert submit(f"--exclude {raised.value.hint.partition('--exclude')[2]} true").jobs


def test_a_file_outside_the_project_is_the_item_below_the_fixed_prefix(tmp_path) -> None:
    lines = submit(f"--each-file '{tmp_path}/scans/**/*.png' cat").read("command.items", "items.jsonl").splitlines()
    assert [json.loads(line)["item"] for line in lines] == ["x/1.png"]


@pytest.mark.parametrize(
    ("options", "cause"),
    [
        ("--each-file '../*/x/*.png'", "would get all of"),
        ("--each-file '~/*'", "would get all of"),
        ("--each-file '../scans/**/*.png' --output x", "the project uses that path"),
        ("--each-file '../scans/*/*.png' --cron '0 3 * * *' --name a", "schedule"),
        ("--output ../home", "home directory"),
    ],
)
def test_other_directories_are_refused_where_they_would_do_harm(options: str, cause: str) -> None:
    with pytest.raises(UserError, match=cause):
        submit(f"{options} cat")


def test_arguments_below_an_output_elsewhere_are_rewritten(tmp_path) -> None:
    output = tmp_path / "text"
    invocation = read_invocation(submit(f"--output ../text x {output}/a --to=../text -o{output}/b {output}2"))
    name = name_output(str(output))
    assert invocation["outputs"] == [name]
    assert invocation["arguments"][1:] == [f"{name}/a", f"--to={name}", f"-o{name}/b", f"{output}2"]


def test_each_project_asks_for_its_own_cache_unless_told_not_to(tmp_path, monkeypatch) -> None:
    def name_cache(options: str = "") -> str:
        return submit(f"{options} true").jobs["command"]["env"][PROJECT_VARIABLE]

    first = name_cache()
    assert first == name_cache()
    assert not name_cache("--no-cache")
    monkeypatch.chdir(tmp_path / "scans")
    assert name_cache() not in ("", first)
