"""Tests that patches of py-libp2p and hypercorn fail if their target is missing, and that all of them are checked."""

import ast
import importlib
import re
from pathlib import Path
from types import SimpleNamespace

import pytest

import coterie
from coterie.system.patches import PatchTargetMissing, overrides, patch

PACKAGE = Path(coterie.__file__).parent
LIBRARIES = ("libp2p", "hypercorn")
OTHER_LIBRARIES_SETTINGS = {"total_tokens", "lifetime", "nameservers", "propagate"}
"""The documented, writable attributes of trio, dnspython and `logging` that the network adapter sets."""


@pytest.fixture(scope="module")
def modules():
    """The syntax trees of all modules that can hold an object of the libraries, by module name."""
    sources = {path.relative_to(PACKAGE).with_suffix(""): path.read_text() for path in PACKAGE.rglob("*.py")}
    return {
        ".".join(("coterie", *path.parts)): ast.parse(source)
        for path, source in sources.items()
        if path.is_relative_to("node/network") or re.search(rf"(from|import) ({'|'.join(LIBRARIES)})\b", source)
    }


def list_assigned_attributes(tree):
    """Return the targets of plain assignments. An augmented assignment reads the attribute, so it cannot miss."""
    augmented = {node.target for node in ast.walk(tree) if isinstance(node, ast.AugAssign)}
    attributes = (node for node in ast.walk(tree) if isinstance(node, ast.Attribute) and node not in augmented)
    return [node for node in attributes if not isinstance(node.ctx, ast.Load)]


def collect_fields(tree):
    """Return the names of the data attributes that the classes of a module define."""
    statements = (statement for node in ast.walk(tree) if isinstance(node, ast.ClassDef) for statement in node.body)
    declared = {statement.target.id for statement in statements if isinstance(statement, ast.AnnAssign)}
    return declared | {node.attr for node in list_assigned_attributes(tree) if ast.unparse(node.value) == "self"}


def find_unchecked_patches(tree, own_fields):
    """Return each `setattr` and each assignment to an attribute that is not a field of one of our classes."""
    calls = [node for node in ast.walk(tree) if isinstance(node, ast.Call)]
    dynamic = [call for call in calls if re.fullmatch(r"(.*\.__)?(set|del)attr(__)?|vars", ast.unparse(call.func))]
    static = [
        node
        for node in list_assigned_attributes(tree)
        if node.attr not in own_fields or re.match(r"cast\(\W?Any\b", ast.unparse(node))
    ]
    return [ast.unparse(node) for node in (*dynamic, *static)]


def test_patch_replaces_attributes_only_if_all_of_them_exist():
    target = SimpleNamespace(read=1, write=2)
    patch(target, read=3, write=4)
    with pytest.raises(PatchTargetMissing, match=r"SimpleNamespace\.close"):
        patch(target, read=5, close=6)
    assert vars(target) == {"read": 3, "write": 4}


def test_override_requires_the_method_of_the_base_class():
    def append(): ...

    assert overrides(list)(append) is append
    with pytest.raises(PatchTargetMissing, match=r"dict\.append"):
        overrides(dict)(append)


@pytest.mark.parametrize(
    "source",
    [
        "router.publish = ours",
        "link.faults, session.read = 0, ours",
        "self._muxed._write_frame = ours",
        "cast(Any, pubsub).faults = 0",
        "setattr(router, name, ours)",
        "vars(yamux)['MAX_WINDOW_SIZE'] = 1",
    ],
)
def test_unchecked_patch_is_detected(source):
    assert len(find_unchecked_patches(ast.parse(source), {"faults"})) == 1


@pytest.mark.slow
def test_no_assignment_bypasses_patch(modules):
    own_fields = OTHER_LIBRARIES_SETTINGS.union(*map(collect_fields, modules.values()))
    found = {name: find_unchecked_patches(tree, own_fields) for name, tree in modules.items()}
    assert {name: patches for name, patches in found.items() if patches} == {}


def test_every_override_of_a_private_method_is_checked(modules):
    decorators = {}
    for name, tree in modules.items():
        for node in (node for node in tree.body if isinstance(node, ast.ClassDef) and node.bases):
            ancestors = getattr(importlib.import_module(name), node.name).__mro__
            inherited = {key for base in ancestors if base.__module__.startswith(LIBRARIES) for key in vars(base)}
            for method in (item for item in node.body if isinstance(item, ast.FunctionDef | ast.AsyncFunctionDef)):
                if method.name in inherited and re.match("_[^_]", method.name):
                    decorators[f"{node.name}.{method.name}"] = " ".join(map(ast.unparse, method.decorator_list))
    assert "HttpSession._read_data" in decorators
    assert [method for method, text in decorators.items() if "overrides(" not in text] == []
