"""The document types that clients read are generated from the daemon's views."""

from collections.abc import Mapping
from dataclasses import dataclass, make_dataclass
from typing import Literal

import pytest

from support.generate_documents import TARGET, DocumentWriter, generate


@dataclass
class LeafView:
    position: tuple[int, str]


@dataclass
class TreeView:
    state: Literal["new"] | Literal["old", "dead"]
    leaves: tuple[LeafView, ...]
    sizes: Mapping[str, float | None]
    note: str = ""
    schema: Literal["tree/1"] = "tree/1"


def test_documents_match_the_views() -> None:
    assert TARGET.read_text() == generate(), "a view changed; run: python tests/support/generate_documents.py"


def test_fields_get_their_json_types_and_defaults_make_keys_optional() -> None:
    writer = DocumentWriter()
    assert writer.translate(TreeView) == "TreeDocument"
    assert "".join(writer.sources).splitlines() == [
        "class LeafDocument(TypedDict):",
        "    position: list[Any]",
        "class TreeDocument(TypedDict):",
        '    state: Literal["new", "old", "dead"]',
        "    leaves: list[LeafDocument]",
        "    sizes: dict[str, float | None]",
        "    note: NotRequired[str]",
        '    schema: Literal["tree/1"]',
    ]


def test_two_views_with_one_name_are_rejected() -> None:
    writer = DocumentWriter()
    writer.translate(LeafView)
    with pytest.raises(ValueError, match="both named LeafDocument"):
        writer.translate(make_dataclass("LeafView", []))
