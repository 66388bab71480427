"""Items stay data, and files stay in the directories that the user has named."""

import io
from zipfile import ZipFile

import pytest

from coterie.features.exec import options
from coterie.features.exec.local.records import Destination
from coterie.features.exec.receive.local_files import LocalFiles
from coterie.features.exec.send import items
from coterie_protocols.errors import UserError


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("end", ["\n", "\r\n", "\r", "\n \n"])
def test_lists_give_the_same_items_however_they_were_saved(tmp_path, encoding: str, end: str) -> None:
    lines = ["café", " a b", "c\u2028d"]
    (tmp_path / "list").write_bytes(end.join(lines).encode(encoding))
    assert list(items.read_items(tmp_path / "list")) == lines


@pytest.mark.parametrize(
    ("content", "cause"),
    [(b"a\ncaf\xe9", "line 2"), (b"a\0\n\0", "NUL"), (b"a\nb\0c\n", "NUL"), (b"a\nb\nc", "more than 2")],
)
def test_a_bad_list_is_refused(tmp_path, monkeypatch, content: bytes, cause: str) -> None:
    monkeypatch.setattr(items, "ITEMS_MAX", 2)
    (tmp_path / "list").write_bytes(content)
    with pytest.raises(UserError, match=cause):
        items.read_items(tmp_path / "list")


@pytest.mark.parametrize("text", ["", ".", "..", "/", "/etc/passwd", "a/../..", ".git/hooks", "link", "link/a"])
def test_an_output_is_a_real_subdirectory(tmp_path, monkeypatch, text: str) -> None:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "link").symlink_to(tmp_path.parent)
    with pytest.raises(UserError):
        options.parse_outputs([text])


def deliver(top, *batches: dict[str, str], force: bool = False) -> LocalFiles:
    files = LocalFiles(Destination(str(top), ["out"]), force)
    for number, batch in enumerate(batches):
        with ZipFile(io.BytesIO(), "w") as archive:
            for name, text in batch.items():
                archive.writestr(f"files/{name}", text)
            files.extract(archive, number)
    files.close()
    return files


@pytest.mark.parametrize(
    "name", ["x", "outer/x", "out/../x", "{top}/x", "out/.git/x", "out/.GIT", "out/up/x", "out/link", "out"]
)
def test_nothing_is_written_elsewhere(tmp_path, name: str) -> None:
    (tmp_path / "out").mkdir()
    (tmp_path / "out" / "up").symlink_to(tmp_path)
    (tmp_path / "out" / "link").symlink_to(tmp_path / "x")
    files = deliver(tmp_path, {name.format(top=tmp_path): "text"}, force=True)
    assert files.notes.problems or files.notes.unnamed
    assert [path.name for path in tmp_path.iterdir()] == ["out"]
    assert all(path.is_symlink() for path in (tmp_path / "out").iterdir())


def test_only_a_local_change_needs_force(tmp_path) -> None:
    file = tmp_path / "out" / "a"
    deliver(tmp_path, {"out/a": "first"})
    deliver(tmp_path, {"out/a": "second"})
    assert file.read_text() == "second"
    file.write_text("mine")
    assert deliver(tmp_path, {"out/a": "third"}).notes.changed == ["out/a"]
    assert file.read_text() == "mine"
    deliver(tmp_path, {"out/a": "third"}, force=True)
    assert file.read_text() == "third"


def test_batches_that_disagree_both_keep_their_files(tmp_path) -> None:
    files = deliver(tmp_path, {"out/a": "x"}, {"out/a": "x"}, {"out/a": "y"})
    assert len(files.notes.problems) == 1
    assert {path.name: path.read_text() for path in (tmp_path / "out").iterdir()} == {"a": "x", "a.batch-002": "y"}
