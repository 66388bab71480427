"""Tests that steps can use the toolchains in a home directory but see nothing else in it."""

import sys
from pathlib import Path

import pytest

from coterie.actions.runner.jobs.runner_settings import RunnerSettings, filter_environment
from coterie.sandbox.isolation import isolation
from coterie.sandbox.isolation.hidden_entries import find_hidden_entries
from coterie.sandbox.isolation.isolation import IsolationSettings, build_confinement
from coterie.sandbox.isolation.toolchains import (
    append_toolchain_bins,
    build_toolchain_variables,
    find_installation_root,
    find_toolchain_dirs,
    remove_coterie_venv,
)
from support.runner_harness import SHORT_GRACE, RunnerHarness


def write_program(path: Path, script: str) -> Path:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f"#!/bin/sh\n{script}\n")
    path.chmod(0o755)
    return path


@pytest.fixture
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    (directory := tmp_path / "home").mkdir()
    monkeypatch.setenv("HOME", str(directory))
    for name in ("RUSTUP_HOME", "PYENV_ROOT", "NVM_DIR", "CONDA"):
        monkeypatch.delenv(name, raising=False)
    return directory


def make_harness(directory: Path, search_path: str, level: str = "bwrap") -> RunnerHarness:
    env = filter_environment({"PATH": f"{search_path}:/usr/bin:/bin"})
    return RunnerHarness(directory, RunnerSettings(env=env, grace=SHORT_GRACE, isolation=IsolationSettings(level)))


@pytest.mark.slow
@pytest.mark.parametrize("level", ["bwrap", "landlock", "host"])
async def test_version_manager_works_with_a_different_home(tmp_path: Path, home: Path, level: str) -> None:
    write_program(home / ".rustup/toolchains/stable/bin/cargo", 'echo "built by $(readlink -f "$0")"')
    write_program(home / ".cargo/bin/cargo", 'exec "${RUSTUP_HOME:-$HOME/.rustup}/toolchains/stable/bin/cargo"')
    harness = make_harness(tmp_path, "/none", level)
    result = await harness.run_steps("- run: cargo build")
    assert result.status == "success", harness.log.text
    assert f"built by {home}/.rustup/toolchains/stable/bin/cargo" in harness.log.lines


@pytest.mark.slow
@pytest.mark.parametrize("level", ["bwrap", "bwrap without overlays", "landlock"])
async def test_toolchain_changes_are_private_to_the_job(
    tmp_path: Path, home: Path, level: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    if level == "bwrap without overlays":
        monkeypatch.setattr(isolation, "_SYSTEM_DIRS", ("/proc",))  # /proc cannot be the base of an overlay.
    write_program(home / ".nvm/versions/node/v20/bin/node", "echo node 20")
    (home / ".nvm/default").write_text("v20\n")
    harness = make_harness(tmp_path, "/none", level.split()[0])
    steps = """
- run: cd "$NVM_DIR" && mkdir versions/node/v99 && echo v99 > default
- run: cd "$NVM_DIR" && ls versions/node && cat default && versions/node/v20/bin/node
"""
    result = await harness.run_steps(steps)
    assert result.status == "success", harness.log.text
    assert harness.log.lines[-4:] == ["v20", "v99", "v99", "node 20"]
    assert [path.name for path in (home / ".nvm/versions/node").iterdir()] == ["v20"]
    assert (home / ".nvm/default").read_text() == "v20\n"


def test_toolchain_is_writable_if_a_system_directory_contains_the_home(
    home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Service accounts have homes such as /var/lib/jenkins."""
    monkeypatch.setattr(isolation, "_SYSTEM_DIRS", (str(home.parent),))
    (home / ".nvm").mkdir()
    assert str(home / ".nvm") in build_confinement(IsolationSettings(), home / "work", "").overlay_dirs


@pytest.mark.slow
async def test_symlinked_path_entry_in_home_is_visible(tmp_path: Path, home: Path) -> None:
    """Nix and SDKMAN use this layout."""
    write_program(home / "generation-7/bin/tool", "echo linked")
    (home / ".profile-now").symlink_to("generation-7")
    harness = make_harness(tmp_path, f"{home}/.profile-now/bin")
    assert (await harness.run_steps("- run: tool")).status == "success", harness.log.text
    assert "linked" in harness.log.lines


@pytest.mark.slow
async def test_nested_toolchain_gets_its_own_variable(tmp_path: Path, home: Path) -> None:
    write_program(home / ".sdkman/candidates/java/17/bin/java", "echo java 17")
    (home / ".sdkman/candidates/java/current").symlink_to("17")
    harness = make_harness(tmp_path, "/none")
    steps = '- run: \'"$JAVA_HOME/bin/java" && touch "$JAVA_HOME/new" "$SDKMAN_DIR/new"\''
    assert (await harness.run_steps(steps)).status == "success", harness.log.text
    assert "java 17" in harness.log.lines


@pytest.mark.slow
async def test_tool_can_read_its_installation_directory(tmp_path: Path, home: Path) -> None:
    tool = write_program(home / "miniforge3/bin/tool", 'cat "$(dirname "$0")/../lib/data"')
    (home / "miniforge3/lib").mkdir()
    (home / "miniforge3/lib/data").write_text("toolchain data\n")
    harness = make_harness(tmp_path, str(tool.parent))
    assert (await harness.run_steps("- run: tool")).status == "success", harness.log.text
    assert "toolchain data" in harness.log.lines


@pytest.mark.slow
@pytest.mark.parametrize("level", ["bwrap", "landlock"])
async def test_hidden_files_on_the_search_path_stay_hidden(tmp_path: Path, home: Path, level: str) -> None:
    write_program(home / "bin/.env", "private-1")
    write_program(home / "bin/.config/login", "private-2")
    write_program(home / "bin/backup/.env", "private-3")
    write_program(home / "bin/backup/old/.aws/credentials", "private-4")
    write_program(home / "bin/.linked-1.0/.env", "private-5")
    write_program(home / "bin/plain", "echo plain runs")
    (home / "bin/linked").symlink_to(write_program(home / "bin/.linked-1.0/linked", "echo linked runs"))
    write_program(home / "bin/.tools/listed", "echo listed runs")
    harness = make_harness(tmp_path, f"{home}/bin:{home}/bin/.tools", level)
    result = await harness.run_steps(f"- run: plain; linked; listed; grep -rsh private- {home}/bin || true")
    assert result.status == "success", harness.log.text
    assert {"plain runs", "linked runs", "listed runs"} <= set(harness.log.lines)
    assert not [line for line in harness.log.lines if line.startswith("private-")]


def test_a_toolchain_on_the_search_path_keeps_the_hidden_files_of_its_packages(home: Path) -> None:
    top = home / ".local/share/pnpm"
    write_program(top / "global/5/node_modules/.pnpm/tool/run", "")
    write_program(top / ".env", "")
    confinement = build_confinement(IsolationSettings(), home / "work", str(top))
    assert list(find_hidden_entries(str(top), confinement)) == [f"{top}/.env"]


def test_credentials_next_to_toolchains_are_hidden(home: Path) -> None:
    for token in (".cargo/credentials.toml", ".cabal/config", ".dotnet/corefx/key", ".m2/settings.xml", ".npmrc"):
        write_program(home / token, "")
    for tool in (".cargo/bin/cargo", ".cabal/bin/cabal", ".dotnet/sdk/9/tool", ".rustup/settings.toml", ".ghcup/bin/x"):
        write_program(home / tool, "")
    shown = build_confinement(IsolationSettings(), home / "work", f"{home}/.cargo/bin:{home}/.local/bin").shown
    home_paths = sorted(Path(path).relative_to(home).as_posix() for path in shown if path.startswith(f"{home}/"))
    assert home_paths == [".cabal/bin", ".cargo/bin", ".dotnet/sdk", ".ghcup", ".local/bin", ".rustup"]


def test_user_variable_overrides_the_toolchain_location(home: Path, tmp_path: Path) -> None:
    (elsewhere := tmp_path / "rust").mkdir()
    (home / ".rustup").mkdir()
    variables = {"RUSTUP_HOME": str(elsewhere)}
    assert build_toolchain_variables([str(home)], variables) == variables
    assert find_toolchain_dirs([str(home)], variables) == ([str(elsewhere)], [])


def test_variable_cannot_expose_a_whole_home_directory(home: Path) -> None:
    for wrong in (str(home), f"{home}/", str(home.parent), "/"):
        assert find_toolchain_dirs([str(home)], {"RUSTUP_HOME": wrong}) == ([], [])


def test_toolchain_bin_directories_are_appended_to_the_path(home: Path) -> None:
    write_program(home / ".cargo/bin/cargo", "")
    (home / ".rustup").mkdir()
    assert append_toolchain_bins("/usr/bin:/bin", [str(home)], {}) == f"/usr/bin:/bin:{home}/.cargo/bin"


def test_installation_root_covers_environments_but_not_projects(tmp_path: Path) -> None:
    write_program(tmp_path / "app/bin/run", "")
    write_program(tmp_path / "app/.venv/pyvenv.cfg", "")
    assert find_installation_root(f"{tmp_path}/app/bin") == f"{tmp_path}/app/bin"
    assert find_installation_root(f"{tmp_path}/app/.venv/bin/") == f"{tmp_path}/app/.venv"
    assert find_installation_root(f"{tmp_path}/app/node_modules/.bin") == f"{tmp_path}/app/node_modules"


@pytest.mark.slow
async def test_steps_do_not_use_the_coterie_virtual_environment(tmp_path: Path) -> None:
    harness = make_harness(tmp_path, f"{sys.prefix}/bin")
    script = "if python3 -c 'import coterie'; then exit 1; fi; command -v python3"
    result = await harness.run_steps(f"- run: {script}")
    assert result.status == "success", harness.log.text
    assert f"{sys.prefix}/bin/python3" not in harness.log.lines


def test_base_python_is_the_fallback(tmp_path: Path) -> None:
    venv, base = tmp_path / "own", tmp_path / "base"
    write_program(venv / "bin/python3", "")
    assert remove_coterie_venv(f"{venv}/bin:/none", str(venv), str(base)) == f"/none:{base}/bin"
    assert remove_coterie_venv(f"{venv}/bin:/none", str(venv), str(venv)) == f"{venv}/bin:/none"


TOKEN_FILES = {
    "miniconda3/.condarc": "channels: [https://conda.example.org/t/s3cr3t/main]",
    "miniconda3/envs/app/condarc.d/team.yaml": "channels: [https://conda.example.org/s3cr3t/main]",
    ".nvm/versions/node/v20/etc/npmrc": "//registry.example.org/:_authToken=s3cr3t",
    ".nvm/.npmrc": "_auth=s3cr3t",
    ".pyenv/versions/3.12.0/pip.conf": "[global]\nindex-url = https://me:s3cr3t@pypi.example.org",
    ".sdkman/candidates/maven/3.9.0/conf/settings.xml": "<server><password>s3cr3t</password></server>",
    "project/.venv/pip.conf": "[global]\nindex-url = https://me:s3cr3t@pypi.example.org",
    "miniconda3/etc/conda/activate.d/env_vars.sh": "export API_TOKEN=s3cr3t",
    "miniconda3/envs/app/etc/conda/activate.d/db.fish": "set -x DATABASE_URL postgres://me:s3cr3t@db",
    ".rbenv/vars": "ANY=s3cr3t",
    "project/.venv/bin/postactivate": "export OPENAI_API_KEY=s3cr3t",
    "project/.venv/.env": "ANY=s3cr3t",
    ".local/share/uv/tools/lint/uv-receipt.toml": 'git = "https://me:s3cr3t@git.example.org/lint"',
    ".asdf/plugins/tool/.git/config": "url = https://me:s3cr3t@git.example.org/asdf-tool",
    ".pyenv/versions/miniconda3/envs/app/.condarc": "channels: [https://conda.example.org/t/s3cr3t/main]",
    ".sdkman/candidates/gradle/8.10/init.d/mirror.gradle": "credentials { password 's3cr3t' }",
    ".ghcup/config.yaml": "url-source: https://me:s3cr3t@ghcup.example.org/ghcup.yaml",
    ".rvm/user/db": "ruby_url=https://me:s3cr3t@ruby.example.org",
    ".pyenv/.git/FETCH_HEAD": "1f branch 'main' of https://me:s3cr3t@git.example.org/pyenv",
    ".nvm/.git/logs/HEAD": "1f 2e Me <me@example.org> 1 +0000 pull https://s3cr3t@git.example.org/nvm: Fast-forward",
    ".nvm/.git/logs/refs/heads/objects/a": "1f 2e Me <me@example.org> 1 +0000 pull https://s3cr3t@git.example.org/nvm",
    ".rbenv/.git/modules/plugins/build/config": "url = https://me:s3cr3t@git.example.org/build",
    ".rbenv/.git/config": 'helper = "!echo password=s3cr3t"',
    ".opam/repo/repos-config": '"team" {"git+https://me:s3cr3t@git.example.org/opam"}',
    "miniconda3/etc/gitconfig": "extraHeader = Authorization: s3cr3t",
}
PLAIN_FILES = {
    "miniconda3/etc/conda/activate.d/lib.sh": "export TOKENIZERS_PARALLELISM=0 # see https://example.org/key",
    "miniconda3/envs/app/.condarc": "channels: [conda-forge]",
    ".sdkman/candidates/maven/3.8.0/conf/settings.xml": "<!-- <password>example</password> --><settings/>",
    "project/.venv/pyvenv.cfg": "home = /usr/bin",
    ".local/share/uv/python/.gitignore": "*",
    ".asdf/plugins/poetry/.env/pyvenv.cfg": "prompt = poetry",
    ".asdf/plugins/ansible/vars/main.yml": "forks: 4",
    ".local/share/uv/tools/ruff/uv-receipt.toml": 'requirements = [{ name = "ruff" }]',
    ".asdf/plugins/nodejs/.git/config": "url = https://git.example.org/asdf-nodejs",
    ".asdf/.git/logs/HEAD": "1f 2e Me <me@example.org> 1 +0000 clone: from https://git.example.org/asdf",
}


@pytest.mark.slow
@pytest.mark.parametrize("level", ["bwrap", "bwrap without overlays", "landlock"])
async def test_token_files_in_toolchains_are_hidden(
    tmp_path: Path, home: Path, level: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    if level == "bwrap without overlays":
        monkeypatch.setattr(isolation, "_SYSTEM_DIRS", ("/proc",))
    files = {**TOKEN_FILES, **PLAIN_FILES}
    for name, text in files.items():
        (home / name).parent.mkdir(parents=True, exist_ok=True)
        (home / name).write_text(f"{text}\n")
    harness = make_harness(tmp_path, f"{home}/project/.venv/bin", level.split()[0])
    paths = " ".join(str(home / name) for name in files)
    result = await harness.run_steps(f"- run: cat {paths} $NVM_DIR/.npmrc || ls {home}/.nvm/versions/node")
    assert result.status == "success", harness.log.text
    assert "s3cr3t" not in harness.log.text
    assert set(PLAIN_FILES.values()) <= set(harness.log.lines)
    assert all((home / name).read_text() == f"{text}\n" for name, text in files.items())


CONDA_RECORDS = {
    "conda-meta/a-1-0.json": '{"channel": "https://LOGINexample.org/main", "name": "a"}',
    "envs/app/conda-meta/b-1-0.json": f'{{"files": ["{"b" * 2**21}"], "url": "https://example.orgTOKEN/b.conda"}}',
    "conda-meta/history": "# cmd: conda install -c https://example.orgTOKEN/main a",
    "pkgs/urls.txt": "https://LOGINexample.org/main/a.conda",
    "pkgs/a-1-0/info/repodata_record.json": '{"url": "https://LOGINexample.orgTOKEN/main/a.conda"}',
    "pkgs/https/example.org/main/noarch/a-1-0/info/repodata_record.json": '{"url": "https://LOGINexample.org/a"}',
}
CONDA_CACHE = {
    "pkgs/cache/1f.info.json": '{"url": "https://example.org/t/s3cr3t/main/noarch"}',
    "pkgs/cache/1f.solv": "s3cr3t",
    "conda-meta/c-1-0.json": '{"auth": "me:s3cr3t"}',
}
PLAIN_CONDA_FILES = {
    "conda-meta/d-1-0.json": '{"url": "https://example.org/t/<TOKEN>/d.conda", "files": ["t/x@y"], "auth": null}',
    "pkgs/cache/2e.info.json": '{"url": "https://example.org/main/noarch"}',
}


@pytest.mark.slow
@pytest.mark.parametrize("level", ["bwrap", "bwrap without overlays", "landlock"])
async def test_condas_records_stay_usable_without_their_logins(
    tmp_path: Path, home: Path, level: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    if level == "bwrap without overlays":
        monkeypatch.setattr(isolation, "_SYSTEM_DIRS", ("/proc",))
        monkeypatch.setattr(isolation, "find_toolchain_dirs", lambda *_: ([], [str(home / "miniconda3")]))
    files = {
        home / "miniconda3" / name: text.replace("LOGIN", "me:s3cr3t@").replace("orgTOKEN", "org/t/s3cr3t")
        for name, text in {**CONDA_RECORDS, **CONDA_CACHE, **PLAIN_CONDA_FILES}.items()
    }
    for path, text in files.items():
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(f"{text}\n")
    harness = make_harness(tmp_path, f"{home}/miniconda3/bin", level.split()[0])
    result = await harness.run_steps(f"- run: tail -q -c 200 {' '.join(map(str, files))} || true")
    assert result.status == "success", harness.log.text
    assert "s3cr3t" not in harness.log.text
    assert set(PLAIN_CONDA_FILES.values()) <= set(harness.log.lines)
    redacted = {text.replace("LOGIN", "").replace("TOKEN", "")[-199:] for text in CONDA_RECORDS.values()}
    assert redacted & set(harness.log.lines) == (set() if level == "landlock" else redacted)
    assert all(path.read_text() == f"{text}\n" for path, text in files.items())


@pytest.mark.slow
@pytest.mark.parametrize("level", ["bwrap", "landlock"])
async def test_any_number_of_files_can_be_hidden(tmp_path: Path, home: Path, level: str) -> None:
    """The list of their paths exceeds the size of a message to the fork server."""
    (records := home / "miniconda3/conda-meta").mkdir(parents=True)
    for number in range(400):
        (records / f"{'package' * 25}-{number}.json").write_text('{"url": "https://me:s3cr3t@example.org/a.conda"}\n')
    harness = make_harness(tmp_path, f"{home}/miniconda3/bin", level)
    result = await harness.run_steps(f"- run: cat {records}/*-399.json || true")
    assert result.status == "success", harness.log.text
    assert "s3cr3t" not in harness.log.text


@pytest.mark.slow
async def test_the_pip_that_pipx_shares_is_visible(tmp_path: Path, home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Built-in actions install tools with it, and job containers mount it."""
    write_program(module := home / ".local/pipx/shared/site-packages/pip/__init__.py", "")
    monkeypatch.syspath_prepend(module.parents[1])
    monkeypatch.delitem(sys.modules, "pip", raising=False)
    harness = make_harness(tmp_path, "/none")
    result = await harness.run_steps(f"- run: cat {module}")
    assert result.status == "success", harness.log.text
