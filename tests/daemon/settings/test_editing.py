"""Tests for changing one setting in a settings file."""

import pytest

from coterie.settings.editing import set_setting, unset_setting
from coterie.settings.settings import load_settings
from coterie_protocols.errors import UserError

FILE = """\
# Mine
slots: 2  # two
keep:
  days: 7  # a week
  disk: 10%

# Labels
labels:
  - a
  - b
# End
"""


@pytest.fixture
def path(tmp_path):
    file = tmp_path / "coterie.yaml"
    file.write_text(FILE)
    return file


@pytest.mark.parametrize(
    ("name", "words", "old", "new"),
    [
        ("slots", ["4"], "slots: 2", "slots: 4"),
        ("keep.days", ["30 days"], "days: 7", "days: 30 days"),
        ("keep.days", ["30", "days"], "days: 7", "days: 30 days"),
        ("keep.disk", ["12.5%"], "10%", "12.5%"),
        ("labels", ["gpu", "7"], "labels:\n  - a\n  - b", "labels: [gpu, '7']"),
        ("name", ["007"], "  - b\n", "  - b\nname: '007'\n"),
        ("name", ["no"], "  - b\n", "  - b\nname: 'no'\n"),
        ("metrics.address", ["127.0.0.1:9"], "  - b\n", "  - b\nmetrics: {address: '127.0.0.1:9'}\n"),
    ],
)
def test_only_the_named_setting_changes(path, name, words, old, new):
    set_setting(path, name, words)
    assert path.read_text() == FILE.replace(old, new)


def test_unset_removes_entries_and_emptied_maps(path):
    for name in ("keep.days", "keep.disk", "slots", "grace_s", "labels"):
        unset_setting(path, name)
    assert path.read_text() == "# Mine\n\n# Labels\n# End\n"


@pytest.mark.parametrize("content", [None, b"", b"# note", b"\xef\xbb\xbfname: a\r\n", b"{name: a}", b"---\nslots:\n"])
def test_edits_files_as_people_save_them(tmp_path, content):
    path = tmp_path / "coterie.yaml"
    if content is not None:
        path.write_bytes(content)
    set_setting(path, "slots", ["3"])
    set_setting(path, "lease_s", ["1.5m"])
    settings = load_settings(path)
    assert (settings.slots, settings.lease_s) == (3, 90)


@pytest.mark.parametrize(
    ("name", "value", "message"),
    [
        ("slots", "many", "must be a valid integer"),
        ("slot", "4", "did you mean `slots`"),
        ("keep.dys", "4", "did you mean `keep.days`"),
        ("keep.disk", "20", "means 20 bytes"),
        ("notify", "{url: 'http://127.0.0.1:9/', refs: main}", "refs/heads/main"),
    ],
)
def test_mistake_leaves_the_file_unchanged(path, name, value, message):
    with pytest.raises(UserError, match=message):
        set_setting(path, name, [value])
    assert path.read_text() == FILE


def test_symlink_and_mode_are_preserved(path):
    path.chmod(0o640)
    link = path.with_name("link.yaml")
    link.symlink_to(path)
    set_setting(link, "slots", ["1"])
    assert (load_settings(path).slots, path.stat().st_mode & 0o777) == (1, 0o640)


def test_a_file_whose_group_cannot_be_assigned_is_edited_in_place(path, monkeypatch):
    def refuse(*_):
        raise PermissionError(1, "Operation not permitted")

    monkeypatch.setattr("os.fchown", refuse)
    inode = path.stat().st_ino
    set_setting(path, "slots", ["1"])
    assert (load_settings(path).slots, path.stat().st_ino) == (1, inode)
    assert list(path.parent.glob(f".{path.name}.*")) == []


def test_null_restores_the_default_of_a_setting_that_takes_no_text(tmp_path):
    path = tmp_path / "coterie.yaml"
    path.write_text("slots: 1\ntransfer_bytes_per_s_max: 2MB\n")
    for _ in range(2):
        set_setting(path, "transfer_bytes_per_s_max", ["null"])
        assert path.read_text() == "slots: 1\n"
