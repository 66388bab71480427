"""The files that a command writes itself are never its items, and travel only if they are included."""

import os
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from coterie.features.exec.command import exec_command
from coterie.features.exec.options import Options
from coterie.features.exec.send.item_selection import select_items
from coterie.features.exec.send.lists.input_files import InputFiles
from coterie.features.exec.send.tree import LocalTree
from coterie.source.mentions import find_in_command
from coterie.source.missing_files import MissingFiles
from coterie_protocols.errors import UserError

Redirect = Callable[[str, str], None]


@pytest.fixture
def redirect(tmp_path, monkeypatch) -> Iterator[Redirect]:
    """In a project with `a.txt` and `own.txt`, connect a standard stream to a file."""
    (tmp_path / "project").mkdir()
    monkeypatch.chdir(tmp_path / "project")
    Path("a.txt").write_text("a\n")
    Path("own.txt").write_text("own\n")
    with ExitStack() as files:
        yield lambda stream, path: monkeypatch.setattr(sys, f"__{stream}__", files.enter_context(open(path, "a+")))


def parse_options(*arguments: str) -> Options:
    values = exec_command.make_context("exec", [*arguments, "cat"]).params
    return Options.parse({name: values[name] for name in Options.__slots__ if name in values})


def pack(tree: LocalTree) -> set[str]:
    tree.pack_source(Path("../source.tar"), tree.match_included(), ())
    return set(tree.packed)


@pytest.mark.parametrize("role", ["stdout", "stderr", "record", "failed"])
def test_an_output_is_no_item_and_no_source_under_any_name(redirect: Redirect, role: str) -> None:
    os.link("own.txt", "hard.txt")
    os.symlink("own.txt", "soft.txt")
    if role.startswith("std"):
        redirect(role, "own.txt")
    own = Path("own.txt")
    tree = LocalTree([], record=own if role == "record" else None, failed=own if role == "failed" else None)
    assert InputFiles(tree, ["*.txt"]).names == ["a.txt"]
    assert pack(tree) == {"a.txt"}
    assert tree.own_files == {"own.txt", "hard.txt", "soft.txt"}


def test_an_output_outside_the_project_is_no_item(redirect: Redirect) -> None:
    Path("../data").mkdir()
    Path("../data/b.txt").touch()
    redirect("stdout", "../data/all.txt")
    assert InputFiles(LocalTree([]), ["../data/*.txt"]).names == ["b.txt"]


def test_an_included_output_travels_but_is_no_item(redirect: Redirect) -> None:
    redirect("stdout", "own.txt")
    Path("list.done").touch()
    tree = LocalTree([], record=Path("list.done"), included=["own.txt", "list.done"])
    assert InputFiles(tree, ["*"]).names == ["a.txt"]
    assert pack(tree) == {"a.txt", "own.txt", "list.done"}


def test_standard_input_is_an_own_file_that_travels(redirect: Redirect) -> None:
    redirect("stdin", "own.txt")
    tree = LocalTree([])
    assert tree.own_files == {"own.txt"}
    assert tree.select_source((), ["a.txt"]) == {"own.txt"}


@pytest.mark.parametrize("option", ["--each", "--each-row", "--each-chunk"])
@pytest.mark.parametrize("path", ["own.txt", "-"])
def test_an_output_is_refused_as_a_list(redirect: Redirect, tmp_path, option: str, path: str) -> None:
    redirect("stdin", "own.txt")
    redirect("stdout", "own.txt")
    with pytest.raises(UserError, match=f"{option} reads .*, which is also the standard output"):
        select_items(parse_options(option, path), (), tmp_path)


def test_the_list_of_failures_can_be_retried_in_place(redirect: Redirect, tmp_path) -> None:
    assert list(select_items(parse_options("--each", "own.txt", "--failed", "own.txt"), (), tmp_path)) == ["own"]


def test_a_command_that_names_its_earlier_output_must_include_it(redirect: Redirect) -> None:
    redirect("stdout", "own.txt")
    tree = LocalTree([])
    pack(tree)
    MissingFiles(tree).refuse(find_in_command(["sh", "-c"], ["cat *.txt"]))
    with pytest.raises(UserError, match="own output does not travel") as raised:
        MissingFiles(tree).refuse(find_in_command(["tail", "own.txt"], []))
    assert "--include own.txt" in raised.value.hint
