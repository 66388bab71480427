"""Tests for the required top-level layout and dependencies of the repository."""

import tomllib
from fnmatch import fnmatch
from pathlib import Path

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

ROOT = Path(__file__).resolve().parents[2]
REQUIRED_FILES = {"pyproject.toml", "README.md"}
REQUIRED_DIRECTORIES = {"config", "daemon", "protocols", "systemd", "tests"}
OPTIONAL_PATTERNS = ("docs", "LICENSE", "Makefile", "*.lock", ".*")


def parse_names(requirements: list[str]) -> set[str]:
    return {
        canonicalize_name(Requirement(requirement).name) for requirement in requirements if isinstance(requirement, str)
    }


def test_required_top_level_entries_exist() -> None:
    assert [name for name in REQUIRED_FILES if not (ROOT / name).is_file()] == []
    assert [name for name in REQUIRED_DIRECTORIES if not (ROOT / name).is_dir()] == []


def test_no_other_top_level_entries_exist() -> None:
    ignored = [line.strip("/") for line in (ROOT / ".gitignore").read_text(encoding="utf-8").splitlines()]
    allowed = (*REQUIRED_FILES, *REQUIRED_DIRECTORIES, *OPTIONAL_PATTERNS, *ignored)
    assert [path.name for path in ROOT.iterdir() if not any(fnmatch(path.name, pattern) for pattern in allowed)] == []


def test_required_packages_are_declared() -> None:
    pyproject = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))
    runtime = parse_names(pyproject["project"]["dependencies"])
    assert runtime >= {"base58", "cryptography", "libp2p", "multiaddr", "pyyaml", "trio"}
    assert "pytest-trio" in parse_names(pyproject["dependency-groups"]["dev"])
