"""The document types that clients read are generated from the daemon's views."""

import subprocess
import sys
from collections.abc import Mapping
from dataclasses import dataclass, make_dataclass
from typing import Literal

import pytest

from support.generate_documents import SOURCE, DocumentWriter, generate, translate_used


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


@pytest.mark.slow
def test_documents_match_the_views() -> None:
    for path, module in generate().items():
        assert (path.read_text() if path.exists() else "") == module, f"{path} is outdated; run: make generate"


@pytest.mark.slow
def test_the_generator_does_not_import_its_own_output() -> None:
    """Otherwise it could not add a type that the source already imports."""
    code = "import sys, support.generate_documents as g; g.generate(); print(*sys.modules)"
    modules = subprocess.check_output([sys.executable, "-c", code], cwd=SOURCE.parent / "tests", text=True).split()
    assert [name for name in modules if name.startswith("coterie.") and name.endswith(".documents")] == []


def test_fields_get_their_json_types() -> None:
    writer = DocumentWriter()
    assert writer.translate(TreeView) == "TreeDocument"
    assert "".join(writer.sources.values()).splitlines() == [
        "class LeafDocument(TypedDict):",
        "    position: list[Any]",
        "class TreeDocument(TypedDict):",
        '    state: Literal["new", "old", "dead"]',
        "    leaves: list[LeafDocument]",
        "    sizes: dict[str, float | None]",
        "    note: str",
        '    schema: Literal["tree/1"]',
    ]


def test_only_named_documents_and_their_parts_are_written() -> None:
    assert list(translate_used([TreeView], {"TreeDocument"})) == [LeafView, TreeView]
    assert list(translate_used([TreeView], {"LeafDocument", "OtherDocument"})) == [LeafView]


def test_two_views_with_one_name_are_rejected() -> None:
    with pytest.raises(ValueError, match="both named LeafDocument"):
        translate_used([LeafView, make_dataclass("LeafView", [])], {"LeafDocument"})
