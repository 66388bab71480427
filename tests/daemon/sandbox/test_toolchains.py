"""Steps find the toolchains that a user keeps below a home, and of a home nothing else."""

import sys
from pathlib import Path

import pytest

from coterie.runner.jobs.job_runner import RunnerSettings, filter_environment
from coterie.sandbox.isolation import isolation
from coterie.sandbox.isolation.isolation import IsolationSettings, build_confinement
from coterie.sandbox.isolation.toolchains import (
    append_toolchain_bins,
    build_toolchain_variables,
    find_installation_root,
    find_toolchain_dirs,
    remove_coterie_venv,
)
from support.runner_harness import SHORT_GRACE, RunnerHarness


def program(path: Path, script: str) -> Path:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f"#!/bin/sh\n{script}\n")
    path.chmod(0o755)
    return path


@pytest.fixture
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    (folder := tmp_path / "home").mkdir()
    monkeypatch.setenv("HOME", str(folder))
    for name in ("RUSTUP_HOME", "PYENV_ROOT", "NVM_DIR", "CONDA"):
        monkeypatch.delenv(name, raising=False)
    return folder


def bench_with(folder: Path, search_path: str, level: str = "bwrap") -> RunnerHarness:
    env = filter_environment({"PATH": f"{search_path}:/usr/bin:/bin"})
    return RunnerHarness(folder, RunnerSettings(env=env, grace=SHORT_GRACE, isolation=IsolationSettings(level)))


@pytest.mark.parametrize("level", ["bwrap", "landlock", "host"])
async def test_a_version_manager_finds_its_folder_though_home_is_another(
    tmp_path: Path, home: Path, level: str
) -> None:
    program(home / ".rustup/toolchains/stable/bin/cargo", 'echo "built by $(readlink -f "$0")"')
    program(home / ".cargo/bin/cargo", 'exec "${RUSTUP_HOME:-$HOME/.rustup}/toolchains/stable/bin/cargo"')
    bench = bench_with(tmp_path, "/none", level)
    result = await bench.run_steps("- run: cargo build")
    assert result.status == "success", bench.log.text
    assert f"built by {home}/.rustup/toolchains/stable/bin/cargo" in bench.log.lines


@pytest.mark.parametrize("level", ["bwrap", "bwrap without layers", "landlock"])
async def test_a_job_adds_to_a_toolchain_and_its_user_sees_nothing_of_it(
    tmp_path: Path, home: Path, level: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    if level == "bwrap without layers":
        monkeypatch.setattr(isolation, "_SYSTEM_DIRS", ("/proc",))  # no overlay can have its root there
    program(home / ".nvm/versions/node/v20/bin/node", "echo node 20")
    (home / ".nvm/default").write_text("v20\n")
    bench = bench_with(tmp_path, "/none", level.split()[0])
    steps = """
- run: cd "$NVM_DIR" && mkdir versions/node/v99 && echo v99 > default
- run: cd "$NVM_DIR" && ls versions/node && cat default && versions/node/v20/bin/node
"""
    result = await bench.run_steps(steps)
    assert result.status == "success", bench.log.text
    assert bench.log.lines[-4:] == ["v20", "v99", "v99", "node 20"]
    assert [path.name for path in (home / ".nvm/versions/node").iterdir()] == ["v20"]
    assert (home / ".nvm/default").read_text() == "v20\n"


async def test_a_folder_that_the_search_path_has_by_a_link_below_the_home(tmp_path: Path, home: Path) -> None:
    """As Nix and SDKMAN have it."""
    program(home / "generation-7/bin/tool", "echo linked")
    (home / ".profile-now").symlink_to("generation-7")
    bench = bench_with(tmp_path, f"{home}/.profile-now/bin")
    assert (await bench.run_steps("- run: tool")).status == "success", bench.log.text
    assert "linked" in bench.log.lines


async def test_a_toolchain_within_another_has_its_variable_too(tmp_path: Path, home: Path) -> None:
    program(home / ".sdkman/candidates/java/17/bin/java", "echo java 17")
    (home / ".sdkman/candidates/java/current").symlink_to("17")
    bench = bench_with(tmp_path, "/none")
    steps = '- run: \'"$JAVA_HOME/bin/java" && touch "$JAVA_HOME/new" "$SDKMAN_DIR/new"\''
    assert (await bench.run_steps(steps)).status == "success", bench.log.text
    assert "java 17" in bench.log.lines


async def test_a_tool_finds_the_files_beside_its_folder(tmp_path: Path, home: Path) -> None:
    tool = program(home / "miniforge3/bin/tool", 'cat "$(dirname "$0")/../lib/data"')
    (home / "miniforge3/lib").mkdir()
    (home / "miniforge3/lib/data").write_text("found beside it\n")
    bench = bench_with(tmp_path, str(tool.parent))
    assert (await bench.run_steps("- run: tool")).status == "success", bench.log.text
    assert "found beside it" in bench.log.lines


def test_tokens_beside_programs_are_never_shown(home: Path) -> None:
    for token in (".cargo/credentials.toml", ".cabal/config", ".dotnet/corefx/key", ".m2/settings.xml", ".npmrc"):
        program(home / token, "")
    for tool in (".cargo/bin/cargo", ".cabal/bin/cabal", ".dotnet/sdk/9/tool", ".rustup/settings.toml", ".ghcup/bin/x"):
        program(home / tool, "")
    shown = build_confinement(IsolationSettings(), home / "work", f"{home}/.cargo/bin:{home}/.local/bin").shown
    mine = sorted(Path(path).relative_to(home).as_posix() for path in shown if path.startswith(f"{home}/"))
    assert mine == [".cabal/bin", ".cargo/bin", ".dotnet/sdk", ".ghcup", ".local/bin", ".rustup"]


def test_a_variable_of_the_user_says_where_a_toolchain_is(home: Path, tmp_path: Path) -> None:
    (elsewhere := tmp_path / "rust").mkdir()
    (home / ".rustup").mkdir()
    said = {"RUSTUP_HOME": str(elsewhere)}
    assert build_toolchain_variables([str(home)], said) == said
    assert find_toolchain_dirs([str(home)], said) == ([str(elsewhere)], [])


def test_a_variable_that_names_a_whole_home_does_not_show_it(home: Path) -> None:
    for wrong in (str(home), f"{home}/", str(home.parent), "/"):
        assert find_toolchain_dirs([str(home)], {"RUSTUP_HOME": wrong}) == ([], [])


def test_a_service_with_a_short_search_path_has_the_programs_of_toolchains_last(home: Path) -> None:
    program(home / ".cargo/bin/cargo", "")
    (home / ".rustup").mkdir()
    assert append_toolchain_bins("/usr/bin:/bin", [str(home)], {}) == f"/usr/bin:/bin:{home}/.cargo/bin"


def test_of_an_environment_all_is_shown_and_of_a_project_only_its_programs(tmp_path: Path) -> None:
    program(tmp_path / "app/bin/run", "")
    program(tmp_path / "app/.venv/pyvenv.cfg", "")
    assert find_installation_root(f"{tmp_path}/app/bin") == f"{tmp_path}/app/bin"
    assert find_installation_root(f"{tmp_path}/app/.venv/bin/") == f"{tmp_path}/app/.venv"
    assert find_installation_root(f"{tmp_path}/app/node_modules/.bin") == f"{tmp_path}/app/node_modules"


async def test_steps_have_the_python_of_the_machine_and_not_that_of_coterie(tmp_path: Path) -> None:
    bench = bench_with(tmp_path, f"{sys.prefix}/bin")
    script = "if python3 -c 'import coterie'; then exit 1; fi; command -v python3"
    result = await bench.run_steps(f"- run: {script}")
    assert result.status == "success", bench.log.text
    assert f"{sys.prefix}/bin/python3" not in bench.log.lines


def test_the_python_below_coterie_stands_in_where_there_is_no_other(tmp_path: Path) -> None:
    own, base = tmp_path / "own", tmp_path / "base"
    program(own / "bin/python3", "")
    assert remove_coterie_venv(f"{own}/bin:/none", str(own), str(base)) == f"/none:{base}/bin"
    assert remove_coterie_venv(f"{own}/bin:/none", str(own), str(own)) == f"{own}/bin:/none"
