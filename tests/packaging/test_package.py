"""Quick checks of the `make package` scripts. `make package-test` runs the full tests."""

import os
import re
import subprocess
import sys
import sysconfig
from pathlib import Path

import pytest

from coterie.app.install.paths import ACCOUNT, SYSTEM_SERVICE_PATHS

ROOT = Path(__file__).resolve().parents[2]
RECIPE = ROOT / ".ci" / "package"
DEV_TOOLS = {"coverage", "hatchling", "hypothesis", "import-linter", "mypy", "pytest", "ruff"}
NEVER_IMPORTED = ("grpc", "mypy_protobuf")


@pytest.fixture(scope="module")
def requirements() -> list[str]:
    """The requirements that are installed into the package, with their hashes."""
    version = sysconfig.get_python_version()
    result = subprocess.run(
        [sys.executable, RECIPE / "requirements.py", version], capture_output=True, text=True, check=True
    )
    return result.stdout.replace("\\\n", " ").splitlines()


@pytest.mark.slow
def test_package_has_hashed_runtime_requirements_and_no_dev_tools(requirements: list[str]) -> None:
    names = {line.partition("==")[0] for line in requirements}
    assert {"click", "libp2p", "mcp", "opentelemetry-sdk", "trio"} <= names
    assert not names & DEV_TOOLS
    assert [line for line in requirements if "--hash=sha256:" not in line] == []


@pytest.mark.slow
def test_excluded_modules_are_never_imported() -> None:
    script = f"import sys, coterie.app.app; print([name for name in {NEVER_IMPORTED} if name in sys.modules])"
    result = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True)
    assert result.stdout.strip() == "[]"


def test_launcher_finds_its_python_from_any_path_or_symlink(tmp_path: Path) -> None:
    python = tmp_path / "a b" / "python" / "bin" / "python3.11"
    command = tmp_path / "a b" / "bin" / "coterie"
    for path in (python, command):
        path.parent.mkdir(parents=True)
    python.write_text('#!/bin/sh\nprintf "%s\\n" "$@"\n')
    command.write_bytes((RECIPE / "coterie.sh").read_bytes())
    link = tmp_path / "coterie"
    link.symlink_to(command)
    for path in (python, command):
        path.chmod(0o755)
    for executable in (command, link):
        result = subprocess.run([executable, "run", "a  b"], cwd="/", capture_output=True, text=True, check=True)
        assert result.stdout.splitlines() == ["-I", str(executable), "run", "a  b"]
    compile(command.read_text(), str(command), "exec")


def test_a_purge_removes_what_the_service_installed() -> None:
    script = (RECIPE / "debian" / "postrm").read_text()
    for path in (SYSTEM_SERVICE_PATHS.data_dir, SYSTEM_SERVICE_PATHS.settings, SYSTEM_SERVICE_PATHS.containers.parent):
        assert re.search(rf"rm -rf .*{path}( |$)", script, re.MULTILINE), path
    assert f"userdel {ACCOUNT}" in script


@pytest.mark.parametrize("name", ["assemble", "build", "debian/postinst", "debian/prerm", "debian/postrm"])
def test_scripts_are_executable_and_syntactically_valid(name: str) -> None:
    path = RECIPE / name
    shell = path.read_text().splitlines()[0].removeprefix("#!").split()[-1]
    assert os.access(path, os.X_OK)
    subprocess.run([shell, "-n", path], check=True)
