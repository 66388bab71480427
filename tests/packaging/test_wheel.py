"""Tests the contents of the wheel: two packages, their data, the configuration, and nothing else."""

import ast
import sys
import tarfile
import tomllib
import zipfile
from importlib import metadata
from itertools import chain
from pathlib import Path

import pytest
from hatchling.builders.sdist import SdistBuilder
from hatchling.builders.wheel import WheelBuilder
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from coterie.app.install.unit_files import PACKAGED_UNITS_DIR

pytestmark = pytest.mark.slow

ROOT = Path(__file__).resolve().parents[2]
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))
SOURCES = {"coterie": ROOT / "daemon" / "coterie", "coterie_protocols": ROOT / "protocols" / "coterie_protocols"}
PYTHONS = ("3.11", "3.12", "3.13", "3.14")
PROVIDED_BY = {
    "starlette": "fastapi",
    "pydantic-core": "pydantic",
    "googleapis-common-protos": "protobuf",
    "mcp-types": "mcp",
}
"""Packages that another dependency documents and pins as its base, or that share its directory."""
DATA_PACKAGES = {"pip", "tzdata"}
"""Packages that are never imported: `setup-python` copies pip, and zoneinfo reads tzdata."""
TYPING_ONLY = {"_typeshed", "typing_extensions"}
"""Modules that only type checkers import."""


@pytest.fixture(scope="module")
def wheel(tmp_path_factory: pytest.TempPathFactory) -> zipfile.ZipFile:
    """Build the wheel from the sdist, so that a file missing from either one is detected."""
    directory = tmp_path_factory.mktemp("wheel")
    (sdist,) = SdistBuilder(str(ROOT)).build(directory=str(directory), versions=["standard"])
    with tarfile.open(sdist) as archive:
        archive.extraction_filter = getattr(tarfile, "data_filter", None)  # missing in Debian 12's Python 3.11.2
        archive.extractall(directory / "source")
    (source,) = (directory / "source").iterdir()
    (built,) = WheelBuilder(str(source)).build(directory=str(directory), versions=["standard"])
    return zipfile.ZipFile(built)


def test_wheel_contains_both_packages_completely(wheel: zipfile.ZipFile) -> None:
    version = PROJECT["project"]["version"]
    roots = {name.split("/")[0] for name in wheel.namelist()}
    assert roots == {"coterie", "coterie_protocols", f"coterie-{version}.dist-info", f"coterie-{version}.data"}
    shipped = {name for name in wheel.namelist() if name.split("/")[0] in SOURCES}
    on_disk = {
        f"{package}/{path.relative_to(source).as_posix()}"
        for package, source in (*SOURCES.items(), (PACKAGED_UNITS_DIR, ROOT / "systemd"))
        for path in source.rglob("*")
        if path.is_file() and "__pycache__" not in path.parts
    }
    assert shipped == on_disk
    assert {"coterie/py.typed", "coterie_protocols/py.typed"} <= shipped


def test_configuration_ships_as_shared_data(wheel: zipfile.ZipFile) -> None:
    shared = {name.split(".data/data/", 1)[1] for name in wheel.namelist() if ".data/data/" in name}
    assert {
        "share/coterie/coterie.yaml",
        "share/coterie/testnet.yaml",
        "share/coterie/examples/scrape.py",
        "share/coterie/image/Dockerfile",
    } <= shared


def test_wheel_has_one_command_and_its_license(wheel: zipfile.ZipFile) -> None:
    (entry_points,) = (name for name in wheel.namelist() if name.endswith("entry_points.txt"))
    assert wheel.read(entry_points).decode().split() == ["[console_scripts]", "coterie", "=", "coterie.cli.main:main"]
    (metadata_file,) = (name for name in wheel.namelist() if name.endswith(".dist-info/METADATA"))
    text = wheel.read(metadata_file).decode()
    assert "License-Expression: Apache-2.0" in text
    assert "Requires-Python: <3.15,>=3.11" in text


def _find_imports(source: Path) -> set[str]:
    names: set[str] = set()
    for path in source.rglob("*.py"):
        for node in ast.walk(ast.parse(path.read_bytes())):
            if isinstance(node, ast.Import):
                names |= {alias.name.split(".")[0] for alias in node.names}
            elif isinstance(node, ast.ImportFrom) and node.module and not node.level:
                names.add(node.module.split(".")[0])
    return names


def test_every_import_is_a_declared_dependency_and_every_dependency_is_imported() -> None:
    third_party = (
        set[str]().union(*map(_find_imports, SOURCES.values()))
        - set(sys.stdlib_module_names)
        - set(SOURCES)
        - TYPING_ONLY
    )
    owners = metadata.packages_distributions()
    # A dependency that this Python version does not install has the same name as its module.
    packages = {canonicalize_name(owners.get(name, [name])[0]) for name in third_party}
    needed = {canonicalize_name(PROVIDED_BY.get(name, name)) for name in packages}
    project = PROJECT["project"]
    extras = {
        canonicalize_name(Requirement(requirement).name)
        for requirement in chain(*project["optional-dependencies"].values())
    }
    declared = {canonicalize_name(Requirement(requirement).name) for requirement in project["dependencies"]}
    assert needed - (extras - declared) == declared - DATA_PACKAGES
    assert extras & needed


@pytest.mark.parametrize("name", ["requirements.lock", "requirements-dev.lock"])
def test_lock_file_has_hashes_and_no_urls(name: str) -> None:
    text = (ROOT / name).read_text(encoding="utf-8")
    assert "://" not in text
    assert not [line for line in text.splitlines() if line.startswith("-")]
    blocks = [block for block in text.replace("\\\n", " ").splitlines() if block and not block.startswith("#")]
    assert blocks
    assert [block for block in blocks if "--hash=sha256:" not in block] == []


def _read_locked_versions(name: str, python: str) -> dict[str, str]:
    environment = {"python_version": python, "python_full_version": f"{python}.0", "extra": ""}
    locked: dict[str, str] = {}
    for line in (ROOT / name).read_text(encoding="utf-8").splitlines():
        if "==" in line and line[0].isalnum():
            requirement = Requirement(line.rstrip("\\ "))
            if requirement.marker is None or requirement.marker.evaluate(environment):
                assert requirement.name not in locked
                locked[requirement.name] = str(requirement.specifier).removeprefix("==")
    return locked


@pytest.mark.parametrize("python", PYTHONS)
def test_lock_file_satisfies_the_declared_requirements(python: str) -> None:
    groups = PROJECT["dependency-groups"]
    product = [*PROJECT["project"]["dependencies"], *groups["build"]]
    development = [text for text in groups["dev"] if isinstance(text, str)]
    for name, texts in (("requirements.lock", product), ("requirements-dev.lock", development)):
        locked = _read_locked_versions(name, python)
        for requirement in map(Requirement, texts):
            if requirement.marker is None or requirement.marker.evaluate({"python_version": python}):
                assert locked[canonicalize_name(requirement.name)] in requirement.specifier, requirement


@pytest.mark.parametrize("python", PYTHONS)
def test_product_is_tested_with_the_versions_that_it_installs(python: str) -> None:
    product = _read_locked_versions("requirements.lock", python)
    assert product.items() <= _read_locked_versions("requirements-dev.lock", python).items()
    assert not product.keys() & {"coincurve", "fastecdsa", "mypy", "pytest"}
