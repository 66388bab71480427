"""The differences between forges are declared in their dialects, and no other code compares a forge's kind."""

import ast
from collections.abc import Iterator
from pathlib import Path

import pytest

from coterie_protocols.dialects import DIALECTS, Forgejo, Gitea, GitHub

ROOT = Path(__file__).resolve().parents[2]
EXEMPTIONS = {"protocols/coterie_protocols/dialects.py", "daemon/coterie/forge/hosts.py"}
CLASSES = {type(dialect).__name__ for dialect in DIALECTS.values()}


def read_sources() -> dict[str, str]:
    return {path.relative_to(ROOT).as_posix(): path.read_text() for path in ROOT.glob("*/coterie*/**/*.py")}


def find_kinds(*nodes: ast.AST | None) -> set[str]:
    """Return the kinds of forge among constants and collections of them."""
    items = [item for node in nodes for item in getattr(node, "elts", [node])]
    return {item.value for item in items if isinstance(item, ast.Constant) and item.value in DIALECTS}


def find_violations(source: str) -> Iterator[str]:
    """`github` is also the name of a context, which is a key, and of the route of a workflow's tags."""
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.Compare(left, _, others) if find_kinds(left, *others) and "route" not in ast.unparse(left):
                yield f"{node.lineno}: compares a kind"
            case ast.MatchValue(value) if find_kinds(value):
                yield f"{node.lineno}: matches a kind"
            case ast.Dict(keys) if find_kinds(*keys) - {"github"}:
                yield f"{node.lineno}: has kinds as keys"
            case ast.Subscript(ast.Name("DIALECTS"), key) if find_kinds(key):
                yield f"{node.lineno}: singles out a dialect"
            case ast.ImportFrom("coterie_protocols.dialects", names) if CLASSES & {alias.name for alias in names}:
                yield f"{node.lineno}: singles out a dialect"


def list_attributes(dialect: type) -> set[str]:
    return {name for name in dir(dialect) if not name.startswith("_")}


@pytest.mark.slow
def test_only_dialects_and_host_detection_compare_kinds() -> None:
    sources = read_sources()
    assert sources.keys() > EXEMPTIONS
    violations = [f"{name}:{item}" for name in sources.keys() - EXEMPTIONS for item in find_violations(sources[name])]
    assert not violations, "add an attribute to the classes in coterie_protocols.dialects instead"


def test_all_dialects_have_the_same_attributes() -> None:
    """mypy would take a misspelled override in Forgejo for a new attribute."""
    assert list_attributes(GitHub) == list_attributes(Gitea) == list_attributes(Forgejo)


@pytest.mark.parametrize(
    "source",
    [
        'api.host.kind == "github"',
        '"forgejo" != host_type',
        'kind in ("gitea", "forgejo")',
        'match kind:\n    case "gitea": pass',
        'SIZES = {"github": 100, "gitea": 50}',
        'host.dialect is DIALECTS["github"]',
        "from coterie_protocols.dialects import Gitea",
    ],
)
def test_violation_is_detected(source: str) -> None:
    assert list(find_violations(source))
