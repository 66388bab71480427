"""The formats of lists have named fields, and their readers accept those of earlier and of later releases."""

import json
import stat
from io import BytesIO
from zipfile import ZipFile

import pytest

from coterie.features.exec.invocation import Invocation
from coterie.features.items.dispatcher.item_list import ItemList, open_item_list_files
from coterie.features.items.journal.manifest import Manifest, decode_manifest_untrusted
from coterie.formats.file_archive import FileEntry
from coterie.formats.parts import Part
from coterie.lists.plan import ITEMS_MEMBER, PLAN_MEMBER, InputFile, Item, Piece, Plan
from coterie.lists.records import Row, decode_row_untrusted
from coterie_protocols.errors import BadMessage

MODE = stat.S_IFREG | 0o644
ROW = Row(0, "", 0, "", 5, 6, files=(FileEntry("out/a", MODE, 7, 0),), machine="box", key="ab")
ITEM = Item("a.png", InputFile(0o644, 7, (Piece(0, 1, 2),)), 3, "ab")


def add_unknown_fields(value):
    if isinstance(value, dict):
        return {**{name: add_unknown_fields(field) for name, field in value.items()}, "later": [1]}
    return list(map(add_unknown_fields, value)) if isinstance(value, list) else value


def as_later_release(text) -> bytes:
    return json.dumps(add_unknown_fields(json.loads(text))).encode()


@pytest.mark.parametrize("row", [ROW, ROW._replace(files=(), parts=(Part("blob", 1),))])
def test_a_row_may_have_unknown_fields(row) -> None:
    assert decode_row_untrusted(json.loads(as_later_release(json.dumps(row.to_json())))) == row


def test_items_plans_manifests_and_invocations_may_have_unknown_fields(tmp_path) -> None:
    file = BytesIO()
    with ZipFile(file, "w") as archive:
        archive.writestr(PLAN_MEMBER, as_later_release('{"total": 1}'))
        archive.writestr(ITEMS_MEMBER, as_later_release(ITEM.encode()) + b"\n")
    with open_item_list_files(tmp_path) as files:
        items = ItemList(file, *files)
        assert items.plan == Plan(1)
        assert list(items) == [ITEM]
    manifest = json.loads(Manifest(1, 1).encode()) | {"later": 1}
    assert decode_manifest_untrusted(json.dumps(manifest).encode()) == Manifest(1, 1)
    assert Invocation.decode('{"version": 3, "arguments": ["true"], "later": 1}') == Invocation(["true"])


@pytest.mark.parametrize("change", [{"position": None}, {"position": True}, {"tries": "1"}, {"files": [{}]}])
def test_a_missing_or_mistyped_field_is_refused(change) -> None:
    with pytest.raises(BadMessage):
        decode_row_untrusted(json.loads(json.dumps(ROW.to_json())) | change)


def test_a_row_of_version_1_keeps_its_form() -> None:
    text = (
        f'[0, "", 0, "", 5, 6, 0, [["out/a", {MODE}, 7, 0]], [], 0, false, "", [], "", "", '
        '"box", 1, 1, false, false, 0, false, false, 0, "ab"]'
    )
    row = decode_row_untrusted(json.loads(text))
    assert row == ROW._replace(is_positional=True)
    assert json.dumps(row.to_json()) == text


def test_items_of_version_1_are_read() -> None:
    assert Item.decode(b'{"item": ["a.png", 420, 7, [[0, 1, 2]]], "shift": 3, "key": "ab"}') == ITEM
    assert Item.decode(b'["a.png", 420, 7, null]') == Item("a.png", InputFile(0o644, 7, None))
