"""Tests `actions/setup-node`, `setup-go` and `setup-java` with locally installed tools."""

import json
import sys
from collections.abc import Mapping
from datetime import date
from pathlib import Path

import pytest

from coterie.actions.runner.job_helpers.setup import tool_setup
from coterie.actions.runner.job_helpers.setup.programs import run_checked
from coterie.actions.runner.job_helpers.setup.version_files import (
    parse_java_version,
    parse_node_version,
    parse_tool_version,
    parse_uv_version,
)
from coterie.actions.runner.job_helpers.tools.go import Go
from coterie.actions.runner.job_helpers.tools.java import Java
from coterie.actions.runner.job_helpers.tools.node import Node, has_entered_lts
from coterie_protocols.errors import UserError
from support.runner_harness import RunnerHarness, make_single_job_workflow

VERSION_FORMATS: Mapping[str, str] = {
    "node": "v{}",
    "go": "go version go{} linux/amd64",
    "javac": "javac {}",
    "uv": "uv {} (x86_64)",
}


def install(home: Path, location: str, program: str, version: str, *siblings: str) -> Path:
    """Install a fake program that prints its version, and copies of it named `siblings`."""
    directory = home / location / "bin"
    directory.mkdir(parents=True)
    for name in (program, *siblings):
        (directory / name).write_text(f"#!/bin/sh\necho '{VERSION_FORMATS[program].format(version)}'\n")
        (directory / name).chmod(0o755)
    return directory


@pytest.fixture
def machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """An empty home directory, with all other tool locations disabled."""
    monkeypatch.setenv("PATH", "")
    for variable in ("NODEJS_ORG_MIRROR", "npm_config_registry"):
        monkeypatch.setenv(variable, "file:///nonexistent")
    for variable in ("NVM_DIR", "VOLTA_HOME", "FNM_DIR", "ASDF_DATA_DIR", "MISE_DATA_DIR", "SDKMAN_DIR"):
        monkeypatch.delenv(variable, raising=False)
    for tool in (Node, Go, Java):
        monkeypatch.setattr(tool, "dir_globs", tuple(glob for glob in tool.dir_globs if glob.startswith("{")))
    monkeypatch.setenv("GOTOOLCHAIN", "auto")  # restored after the test, since querying Go changes it
    return tmp_path


def set_up(home: Path, kind: str, *ranges: str) -> list[dict[str, str]]:
    responses = (tool_setup.select(kind, str(home), str(home / "tools"), {}, range_, []) for range_ in ranges)
    return [{name: str(value) for name, value in response.items()} for response in responses]


def test_selects_the_newest_matching_version(machine: Path) -> None:
    for version in ("18.20.8", "20.9.0", "20.11.1", "22.1.0"):
        install(machine, f".nvm/versions/node/v{version}", "node", version, "npm")
    [tool_info] = set_up(machine, "node", "20.x")
    assert tool_info["version"] == "20.11.1"
    assert (Path(tool_info["directory"]) / "bin" / "npm").resolve().parent.parent.name == "v20.11.1"


@pytest.mark.parametrize(
    ("variable", "location", "tool", "version"),
    [
        ("NVM_DIR", "versions/node/v20.9.0", "node", "20.9.0"),
        ("ASDF_DATA_DIR", "installs/golang/1.22.1/go", "go", "1.22.1"),
        ("SDKMAN_DIR", "candidates/java/17.0.15-tem", "java", "17.0.15"),
    ],
)
def test_version_manager_is_found_through_its_variable(
    machine: Path, monkeypatch: pytest.MonkeyPatch, variable: str, location: str, tool: str, version: str
) -> None:
    install(machine / "data", location, tool.replace("java", "javac"), version)
    monkeypatch.setenv(variable, str(machine / "data"))
    [tool_info] = set_up(machine / "home", tool, version)
    assert tool_info["version"] == version


def test_unrelated_sibling_programs_are_not_exposed(machine: Path) -> None:
    install(machine, ".volta/tools/image/node/20.9.0", "node", "20.9.0", "npm", "python3")
    [tool_info] = set_up(machine, "node", "20")
    assert sorted(path.name for path in (Path(tool_info["directory"]) / "bin").iterdir()) == ["node", "npm"]


def test_sets_up_multiple_java_versions(machine: Path) -> None:
    install(machine, ".sdkman/candidates/java/17.0.15-tem", "javac", "17.0.15")
    old = install(machine, ".sdkman/candidates/java/8.0.392-zulu", "javac", "1.8.0_392")
    first, last = set_up(machine, "java", "17", "8")
    assert (first["version"], last["version"]) == ("17.0.15", "8.0.392")
    assert last["directory"] == str(old.parent)


@pytest.mark.parametrize(
    ("content", "version"),
    [
        ("v20.11.1\n", "20.11.1"),
        ("lts/iron", "lts/iron"),
        ("python 3.12.1\nnodejs 20.9.0\n", "20.9.0"),
        ("[tools]\nnode = '22'\n", "22"),
        (json.dumps({"engines": {"node": ">=18"}}), ">=18"),
        (json.dumps({"engines": {"node": ">=18"}, "volta": {"node": "20.1.0"}}), "20.1.0"),
        (json.dumps({"devEngines": {"runtime": [{"name": "bun"}, {"name": "node", "version": "^22"}]}}), "^22"),
        (json.dumps({"name": "it"}), ""),
    ],
)
def test_parses_node_version_files(content: str, version: str) -> None:
    assert parse_node_version(content) == version


def test_lts_follows_the_release_schedule() -> None:
    assert [major for major in range(22, 30) if has_entered_lts(major, date(2026, 6, 1))] == [22, 24]
    assert [major for major in range(22, 30) if has_entered_lts(major, date(2027, 11, 1))] == [22, 24, 26, 27]


def test_parses_other_version_files() -> None:
    assert parse_tool_version("golang 1.22.1 # ours\njava temurin-21\n", "golang") == "1.22.1"
    assert parse_tool_version("# comment\n1.21\n", "golang") == "1.21"
    assert parse_java_version("java=21.0.5-tem") == parse_java_version("java temurin-21.0.5+11") == "21.0.5"
    assert parse_java_version("openjdk64-11.0.2") == "11.0.2"
    assert parse_uv_version("requirements.txt", "uvloop==1\nuv==0.5.1\n") == "==0.5.1"
    assert parse_uv_version("pyproject.toml", 'dependencies = ["uv>=0.1"]') == ""


@pytest.mark.parametrize(
    ("action", "input_"),
    [
        ("actions/setup-python@v5", "python-version-file"),
        ("actions/setup-node@v4", "node-version-file"),
        ("actions/setup-go@v5", "go-version-file"),
        ("actions/setup-java@v4", "java-version-file"),
        ("astral-sh/setup-uv@v6", "version-file"),
    ],
)
async def test_a_version_file_outside_the_workspace_is_not_read(tmp_path: Path, action: str, input_: str) -> None:
    (tmp_path / "key").write_text("secret-of-the-daemon-1")
    steps = f"""
- run: rm -r "$GITHUB_WORKSPACE"; ln -s {tmp_path} "$GITHUB_WORKSPACE"
  working-directory: /
- uses: {action}
  with: {{{input_}: key}}
"""
    harness = RunnerHarness(tmp_path)
    result = await harness.run_steps(steps)
    assert result.status == "failure"
    assert "version file at" in result.reason
    assert "secret-of-the-daemon" not in harness.log.text


@pytest.mark.slow
async def test_uv_finds_local_pythons(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    uv = install(tmp_path, "here", "uv", "0.5.11", "uvx")
    monkeypatch.setenv("PATH", f"{uv}:/usr/bin:/bin:{sys.base_prefix}/bin")
    harness = RunnerHarness(tmp_path / "harness")
    steps = f"""
- id: uv
  uses: astral-sh/setup-uv@v6
  with: {{version: 0.5.x, python-version: "3.11"}}
- run: |
    [ "$(command -v uv)" = '${{{{ steps.uv.outputs.uv-path }}}}' ]
    [ '${{{{ steps.uv.outputs.uv-version }}}}' = 0.5.11 ]
    [ "$UV_PYTHON" = 3.11 ]
    python{sys.version_info[0]}.{sys.version_info[1]} --version
"""
    result = await harness.run(harness.make_task(make_single_job_workflow(steps)), seconds=60)
    assert result.status == "success", harness.log.text


@pytest.mark.slow
@pytest.mark.parametrize("has_setup_python", [False, True])
async def test_uv_sees_pythons_at_their_real_location(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, has_setup_python: bool
) -> None:
    uv = install(tmp_path, "here", "uv", "0.5.11", "uvx")
    monkeypatch.setenv("PATH", f"{uv}:/usr/bin:/bin:{sys.base_prefix}/bin")
    harness, minor = RunnerHarness(tmp_path / "harness"), "{}.{}".format(*sys.version_info)
    steps = f"""
- uses: actions/setup-python@v5
  if: {str(has_setup_python).lower()}
  with: {{python-version: "{minor}"}}
- uses: astral-sh/setup-uv@v6
  with: {{version: 0.5.x}}
- run: |
    shim="$RUNNER_TOOL_CACHE/pythons/shims/python{minor}"
    [[ ":$PATH:" = *":${{shim%/*}}:"* ]]
    "$shim" -c 'import os, sys; assert os.path.dirname(sys.executable) == sys.prefix + "/bin", sys.executable'
    [ "$(command -v python{minor})" != "$shim" ]
    [ -z "$pythonLocation" ] || [ "$(command -v python{minor})" = "$pythonLocation/bin/python{minor}" ]
"""
    result = await harness.run(harness.make_task(make_single_job_workflow(steps)), seconds=60)
    assert result.status == "success", harness.log.text


def install_recording_uv(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, version: str) -> None:
    """Install a fake uv whose `cache prune` fails with its arguments, which puts them into the log."""
    directory = install(tmp_path, "here", "uv", version, "uvx")
    (directory / "uv").write_text(f"""#!/bin/sh
case "$1 $2" in
  "cache dir") echo "$HOME/uv-cache" ;;
  "cache prune") echo "called with [$*]" >&2; exit 1 ;;
  venv*) mkdir -p "$2/bin" ;;
  *) echo 'uv {version} (x86_64)' ;;
esac
""")
    monkeypatch.setenv("PATH", f"{directory}:/usr/bin:/bin")


@pytest.mark.slow
@pytest.mark.parametrize(("version", "options"), [("0.8.23", "--ci"), ("0.10.0", "--ci --force")])
async def test_uv_prunes_without_waiting_for_other_processes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, version: str, options: str
) -> None:
    install_recording_uv(tmp_path, monkeypatch, version)
    harness = RunnerHarness(tmp_path / "harness")
    inputs = f"version: {version}, enable-cache: true, prune-cache: true"
    await harness.run_steps(f"- {{uses: astral-sh/setup-uv@v7, with: {{{inputs}}}}}")
    assert f"called with [cache prune {options}]" in harness.log.text


@pytest.mark.slow
@pytest.mark.parametrize(
    ("ref", "python", "is_active"),
    [
        ("v5", "3.12", True),
        ("v5.4.2", "3.12", True),
        ("d4b2f3b6ecc6e67c4457f6d3e41ec42d3d0fcb86", "3.12", True),
        ("v5", "", False),
        ("v4", "3.12", False),
        ("v6", "3.12", False),
        ("main", "3.12", False),
    ],
)
async def test_only_setup_uv_v5_activates_an_environment_by_default(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, ref: str, python: str, is_active: bool
) -> None:
    install_recording_uv(tmp_path, monkeypatch, "0.9.0")
    harness = RunnerHarness(tmp_path / "harness")
    steps = f"""
- {{uses: astral-sh/setup-uv@{ref}, with: {{version: 0.9.0, python-version: "{python}"}}}}
- run: test "$VIRTUAL_ENV" {"=" if is_active else "!="} "$PWD/.venv"
"""
    assert (await harness.run_steps(steps)).status == "success", harness.log.text


def test_a_crash_of_node_is_reported_with_its_exception() -> None:
    output = "Error [ERR_UNKNOWN]: no such module\n    at load (node:internal)\n\nNode.js v20.20.2"
    with pytest.raises(UserError, match=r"^Error \[ERR_UNKNOWN\]: no such module$"):
        run_checked("sh", "-c", 'echo "$0" >&2; exit 1', output)


@pytest.mark.needs_tool("npm")
@pytest.mark.slow
async def test_setup_node_configures_prefix_and_registry(tmp_path: Path) -> None:
    harness = RunnerHarness(tmp_path)
    steps = """
- id: node
  uses: actions/setup-node@v4
  with: {registry-url: 'https://npm.example/', scope: me}
- env: {NODE_AUTH_TOKEN: abc}
  run: |
    [ "$(node --version)" = '${{ steps.node.outputs.node-version }}' ]
    [ "$(npm config get prefix)/bin/node" = "$(command -v node)" ]
    [ "$(npm config get @me:registry)" = https://npm.example/ ]
    grep -F '//npm.example/:_authToken=${NODE_AUTH_TOKEN}' "$NPM_CONFIG_USERCONFIG"
    [ "$NODE_AUTH_TOKEN" = abc ]
- run: '[ "$NODE_AUTH_TOKEN" = XXXXX-XXXXX-XXXXX-XXXXX ]'
"""
    result = await harness.run(harness.make_task(make_single_job_workflow(steps)), seconds=60)
    assert result.status == "success", harness.log.text


@pytest.mark.needs_tool("npm")
@pytest.mark.slow
async def test_npm_can_replace_itself(tmp_path: Path) -> None:
    steps = """
- uses: actions/setup-node@v4
- run: |
    mkdir package
    echo '{"name": "npm", "version": "99.0.0", "bin": {"npm": "cli.js"}}' >package/package.json
    printf '#!/bin/sh\\necho 99.0.0\\n' >package/cli.js
    tar czf npm.tgz package
    npm install -g --offline --no-audit ./npm.tgz
- run: test "$(npm --version)" = 99.0.0
"""
    harness = RunnerHarness(tmp_path)
    result = await harness.run(harness.make_task(make_single_job_workflow(steps)), seconds=60)
    assert result.status == "success", harness.log.text


@pytest.mark.needs_tool("npm")
@pytest.mark.slow
async def test_npm_cache_is_restored_in_the_next_run(tmp_path: Path) -> None:
    harness = RunnerHarness(tmp_path)
    files = {"package-lock.json": "{}", ".npmrc": "cache=~/moved"}
    steps = """
- id: node
  uses: actions/setup-node@v4
  with: {cache: npm}
- run: mkdir -p ~/moved && echo kept > ~/moved/it && [ '${{ steps.node.outputs.cache-hit }}' = false ]
"""
    result = await harness.run_with_files(files, steps)
    assert result.status == "success", harness.log.text
    assert any(line.startswith("Cache saved with key: node-cache-Linux-npm-") for line in harness.log.lines)
    result = await harness.run_with_files(files, steps.split("- run", 1)[0] + "- run: grep kept ~/moved/it")
    assert result.status == "success", harness.log.text


@pytest.mark.needs_tool("npm")
@pytest.mark.slow
async def test_cache_requires_a_lock_file(tmp_path: Path) -> None:
    harness = RunnerHarness(tmp_path)
    result = await harness.run_with_files({"a": ""}, "- {uses: actions/setup-node@v4, with: {cache: npm}}")
    assert result.status == "failure"
    assert "matched to [package-lock.json or " in result.reason
