"""Tests that one table has all the limits that depend on Podman's version."""

import ast
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

import coterie
from coterie.actions.runner.containers import podman_limits
from coterie.actions.runner.containers.podman_limits import Limit, parse_podman_version

ENGINE = re.compile("podman|buildah", re.IGNORECASE)
NAMED_VERSION = re.compile(r"(?:podman|buildah) v?\d", re.IGNORECASE)
ORDERINGS = (ast.Lt, ast.LtE, ast.Gt, ast.GtE)


def is_version_literal(node: ast.AST | None) -> bool:
    parts = node.elts if isinstance(node, ast.Tuple) else ()
    return bool(parts) and all(isinstance(part, ast.Constant) and type(part.value) is int for part in parts)


def find_violations(source: str) -> Iterator[int]:
    """Yield line numbers. In a module that mentions Podman, every version is taken for Podman's."""
    nodes = list(ast.walk(ast.parse(source))) if ENGINE.search(source) else []
    docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
    for node in nodes:
        match node:
            case ast.Compare(left, operators, others):
                is_literal = any(map(is_version_literal, (left, *others)))
                is_version = "version" in ast.unparse(node).lower()
                is_ordering = any(isinstance(operator, ORDERINGS) for operator in operators)
                is_equality = any(isinstance(operator, ast.Eq | ast.NotEq) for operator in operators)
                if (is_ordering and (is_literal or is_version)) or (is_equality and is_literal and is_version):
                    yield node.lineno
            case ast.Assign([target], value) | ast.AnnAssign(target, _, value):
                if ENGINE.search(ast.unparse(target)) and is_version_literal(value):
                    yield node.lineno
            case ast.Call(ast.Name("Limit") | ast.Attribute(_, "Limit"), [value]) if is_version_literal(value):
                yield node.lineno
            case ast.Constant(str(text)) if node not in docstrings and NAMED_VERSION.search(text):
                yield node.lineno


@pytest.mark.slow
def test_no_other_module_compares_or_names_a_version() -> None:
    files = set(Path(coterie.__path__[0]).rglob("*.py")) - {Path(podman_limits.__file__)}
    violations = [f"{file}:{line}" for file in sorted(files) for line in find_violations(file.read_text())]
    assert not violations, "add a limit to podman_limits.py instead"


@pytest.mark.parametrize(
    "source",
    [
        "() < machine.podman_version < (4, 4)",
        "podman.query_version() >= NEWEST",
        "machine.podman_version[:2] == (4, 3)",
        "parse(podman) < (5,)",
        "FIXED_PODMAN: Final = (4, 6)",
        "podman_limits.Limit((4, 6))",
        "fix = f'avoid {name}, or install Podman 4.8 or later'",
    ],
)
def test_violation_is_detected(source: str) -> None:
    assert list(find_violations(source))


@pytest.mark.parametrize(
    ("text", "affects", "may_affect"),
    [("podman version 5.3.1", True, True), ("5.3.2", False, False), ("5.10.0-dev", False, False), ("", False, True)],
)
def test_a_limit_ends_with_the_version_that_fixes_it(text: str, affects: bool, may_affect: bool) -> None:
    limit, version = Limit((5, 3, 2)), parse_podman_version(text)
    assert (limit.affects(version), limit.may_affect(version)) == (affects, may_affect)
