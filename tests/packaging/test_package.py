"""The recipe of `make package`, as far as it can be tried in moments; `make package-test` does the rest."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from coterie.admin.install.paths import ACCOUNT, SYSTEM_SERVICE_PATHS

ROOT = Path(__file__).resolve().parents[2]
RECIPE = ROOT / ".ci" / "package"
DEV_TOOLS = {"coverage", "hatchling", "hypothesis", "import-linter", "mypy", "pytest", "ruff"}
NEVER_IMPORTED = ("grpc", "mypy_protobuf")


@pytest.fixture(scope="module")
def requirements() -> list[str]:
    """Lists the requirements that are installed into the package, each with its hashes."""
    told = subprocess.run(
        [sys.executable, RECIPE / "requirements.py", "3.11"], capture_output=True, text=True, check=True
    )
    return told.stdout.replace("\\\n", " ").splitlines()


def test_the_package_has_what_the_command_needs_with_hashes_and_no_tools(requirements: list[str]) -> None:
    names = {line.partition("==")[0] for line in requirements}
    assert {"click", "fastecdsa", "libp2p", "mcp", "opentelemetry-sdk", "trio"} <= names
    assert not names & DEV_TOOLS
    assert [line for line in requirements if "--hash=sha256:" not in line] == []


def test_what_is_left_out_of_the_package_is_never_imported() -> None:
    look = f"import sys, coterie.app.app; print([name for name in {NEVER_IMPORTED} if name in sys.modules])"
    told = subprocess.run([sys.executable, "-c", look], capture_output=True, text=True, check=True)
    assert told.stdout.strip() == "[]"


def test_the_command_finds_its_python_wherever_it_lies_and_however_it_is_called(tmp_path: Path) -> None:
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
    for called in (command, link):
        told = subprocess.run([called, "run", "a  b"], cwd="/", capture_output=True, text=True, check=True)
        assert told.stdout.splitlines() == ["-I", str(called), "run", "a  b"]
    compile(command.read_text(), str(command), "exec")


def test_a_purge_removes_what_the_service_installed() -> None:
    script = (RECIPE / "debian" / "postrm").read_text()
    for place in (SYSTEM_SERVICE_PATHS.data_dir, SYSTEM_SERVICE_PATHS.settings, SYSTEM_SERVICE_PATHS.containers.parent):
        assert re.search(rf"rm -rf .*{place}( |$)", script, re.MULTILINE), place
    assert f"userdel {ACCOUNT}" in script


@pytest.mark.parametrize("name", ["assemble", "build", "debian/postinst", "debian/prerm", "debian/postrm"])
def test_each_script_can_be_run_and_read_by_its_shell(name: str) -> None:
    path = RECIPE / name
    shell = path.read_text().splitlines()[0].removeprefix("#!").split()[-1]
    assert os.access(path, os.X_OK)
    subprocess.run([shell, "-n", path], check=True)
