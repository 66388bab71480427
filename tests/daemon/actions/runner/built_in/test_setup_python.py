"""Tests `actions/setup-python` with the locally installed interpreters."""

import os
import sys
import sysconfig
from importlib.metadata import version
from pathlib import Path
from textwrap import indent

import pytest

from coterie.actions.runner.job_helpers.setup.version_files import parse_python_versions
from coterie.actions.runner.job_helpers.setup.versions import Version, filter_versions, is_in_range, parse_version
from coterie.actions.runner.job_helpers.tools.python import Python
from coterie.actions.runner.jobs.runner_settings import RunnerSettings, filter_environment
from coterie.sandbox.isolation.isolation import IsolationSettings
from support.runner_harness import SHORT_GRACE, RunnerHarness, make_single_job_workflow
from support.tools import report_missing_tool


@pytest.mark.parametrize(
    ("version", "range_", "inside"),
    [
        ((3, 11, 7), "3.11", True),
        ((3, 11, 7), "3.1", False),
        ((3, 11, 7), "3.11.7", True),
        ((3, 11, 7), "3.11.6", False),
        ((3, 11, 7), "3.x", True),
        ((3, 11, 7), "x", True),
        ((3, 11, 7), ">=3.9", True),
        ((3, 11, 7), ">=3.9 <3.11", False),
        ((3, 11, 7), ">=3.9,<4", True),
        ((3, 11, 7), "3.8 - 3.10", False),
        ((3, 10, 13), "3.8 - 3.10", True),
        ((3, 11, 7), "~3.11.2", True),
        ((3, 12, 0), "~3.11.2", False),
        ((3, 12, 0), "^3.8", True),
        ((3, 12, 0), "~=3.8", True),
        ((3, 11, 7), "2.7 || 3.11", True),
        ((3, 11, 7), "==3.11.*", True),
        ((3, 11, 7), ">= 3.9, != 3.11.*", False),
        ((0, 6, 0), "^0.5", False),
        ((17, 0, 15), "17.0.15+6", True),
    ],
)
def test_version_range_matching(version: tuple[int, ...], range_: str, inside: bool) -> None:
    assert is_in_range(Version(version), range_) == inside


@pytest.mark.parametrize(
    ("range_", "allow_prereleases", "newest"),
    [
        ("3.x", True, "3.13.1"),
        ("3.14", False, None),
        ("3.14", True, "3.14.0-rc.1"),
        ("3.13.0-rc.1", False, "3.13.0-rc.1"),
        ("3.14.0-beta.2", False, "3.14.0-beta.2"),
        ("3.14.0-alpha - 3.14.0", False, "3.14.0-rc.1"),
        ("~3.14.0-0", False, "3.14.0-rc.1"),
    ],
)
def test_prereleases_match_only_on_request(range_: str, allow_prereleases: bool, newest: str | None) -> None:
    versions = filter(None, map(parse_version, ("3.13.0rc1", "3.13.1", "3.14.0b2", "3.14.0candidate1")))
    assert next(map(str, reversed(filter_versions(versions, range_, allow_prereleases))), None) == newest


@pytest.mark.parametrize(
    ("path", "content", "versions"),
    [
        (".python-version", "# ours\n3.10\n3.11/envs/app\n", ["3.10", "3.11"]),
        ("runtime.txt", "python-3.10.4", ["3.10.4"]),
        (".tool-versions", "nodejs 20\npython 3.10 3.9\n", ["3.10"]),
        (".tool-versions", "nodejs 20\n", []),
        ("mise.toml", "[tools]\npython = ['3.10', '3.9']", ["3.10"]),
        ("app/Pipfile", '[requires]\npython_version = "3.10"', ["3.10"]),
        ("pyproject.toml", '[tool.poetry.dependencies]\npython = "~3.10"', ["~3.10"]),
        ("pyproject.toml", "[project]\nrequires-python = '>=3.10,<3.11'", [">=3.10,<3.11"]),
        ("pyproject.toml", "[project]", []),
    ],
)
def test_parses_python_version_files(path: str, content: str, versions: list[str]) -> None:
    assert parse_python_versions(path, content) == versions


@pytest.mark.parametrize("range_", ["pypy3.9", "latest", "3.11 or so"])
def test_rejects_invalid_ranges(range_: str) -> None:
    with pytest.raises(ValueError):
        is_in_range(Version((3, 11, 7)), range_)


@pytest.mark.slow
async def test_job_gets_its_own_python_installation(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    if not Path(sysconfig.get_path("include"), "Python.h").exists():  # noqa: ASYNC240
        report_missing_tool("Python's headers are not installed (apt install python3-dev)")
    monkeypatch.setenv("PATH", f"/usr/bin:/bin:{sys.base_prefix}/bin")
    harness = RunnerHarness(tmp_path)
    local_version = f"{sys.version_info[0]}.{sys.version_info[1]}"
    steps = f"""
- run: printf '\\xef\\xbb\\xbf{local_version}\\r\\n' >.python-version
- id: python
  uses: actions/setup-python@v5
- run: |
    [ "$(command -v python)" = "${{{{ steps.python.outputs.python-path }}}}" ]
    [ "$pythonLocation/bin/pip" = "$(command -v pip)" ]
    [ "$(pip --version | cut -d' ' -f1)" = pip ]
    python -c 'import ssl, sys; assert sys.version.startswith("{local_version}"), sys.version'
    "$pythonLocation/python" -c "import sys; assert sys.prefix == sys.base_prefix == '$pythonLocation'"
    [ -f "$pythonLocation/include/python{local_version}/Python.h" ]
    python3-config --includes | grep python{local_version}
    grep 'Version: {local_version}' "$PKG_CONFIG_PATH/python3.pc"
    python -m venv --without-pip venv && venv/bin/python -c 'import ssl'
"""
    result = await harness.run(harness.make_task(make_single_job_workflow(steps)), seconds=60)
    assert result.status == "success", harness.log.text


@pytest.mark.slow
async def test_pip_version_matches_that_of_coterie(tmp_path: Path) -> None:
    harness = RunnerHarness(tmp_path)
    steps = "- uses: actions/setup-python@v6\n- run: pip --version"
    result = await harness.run(harness.make_task(make_single_job_workflow(steps)), seconds=60)
    assert result.status == "success", harness.log.text
    [version_line] = [line for line in harness.log.lines if line.startswith("pip ") and " from " in line]
    assert version_line.startswith(f"pip {version('pip')} from {tmp_path}")


WHEEL = """
import zipfile
with zipfile.ZipFile("own-1-py3-none-any.whl", "w") as wheel:
    wheel.writestr("own.py", "")
    wheel.writestr("own-1.dist-info/METADATA", "Metadata-Version: 2.1\\nName: own\\nVersion: 1\\n")
    wheel.writestr("own-1.dist-info/WHEEL", "Wheel-Version: 1.0\\nRoot-Is-Purelib: true\\nTag: py3-none-any\\n")
    wheel.writestr("own-1.dist-info/RECORD", "own.py,,\\n")
"""


@pytest.mark.usefixtures("python_command")
async def test_pip_install_and_pip_version_inputs(tmp_path: Path) -> None:
    harness = RunnerHarness(tmp_path)
    steps = f"""
- shell: python
  run: |
{indent(WHEEL, "    ")}
- {{uses: actions/setup-python@v6, with: {{pip-install: --no-index ./own-1-py3-none-any.whl}}}}
- run: python -c 'import own'
- {{uses: actions/setup-python@v6, with: {{pip-version: 1.999}}, env: {{PIP_NO_INDEX: 1}}}}
"""
    result = await harness.run(harness.make_task(make_single_job_workflow(steps)), seconds=60)
    assert "pip failed to install pip==1.999.*: " in result.reason, harness.log.text


def test_pyenv_root_is_searched(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    python = tmp_path / "pyenv" / "versions" / "3.99.1" / "bin" / "python3.99"
    python.parent.mkdir(parents=True)
    python.write_text("#!/bin/sh\necho cpython; echo 3.99.1")
    python.chmod(0o755)
    monkeypatch.setenv("PYENV_ROOT", str(tmp_path / "pyenv"))
    assert Python(str(tmp_path / "home"), tmp_path, {}).find_installed()[Version((3, 99, 1))] == str(python)


FAKE_UV = """#!/bin/sh
[ "$1" = --version ] && exec echo 'uv 99.0.0 (x)'
[ "$3$UV_PYTHON_DOWNLOADS" = listautomatic ] &&
  exec printf '%s-linux-x86_64-gnu  <download available>\\n' cpython-3.99.0rc1 cpython-3.98.2 \\
    cpython-3.98.1+freethreaded cpython-3.98.0b1 pypy-3.98.3
echo "$4" >>{directory}/asked
{install}
"""


def install_fake_uv(directory: Path, monkeypatch: pytest.MonkeyPatch, install: str) -> None:
    """Put a fake uv on the PATH that runs the script `install` to download a Python."""
    (directory / "uv").write_text(FAKE_UV.format(directory=directory, install=install))
    (directory / "uv").chmod(0o755)
    monkeypatch.setenv("PATH", f"{directory}:{os.environ['PATH']}")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("inputs", "build"),
    [
        ("python-version: pypy-3.98-v7.x", "pypy-3.98.3"),
        ("python-version: 3.98t", "cpython-3.98.1+freethreaded"),
        ("python-version: 3.99-dev", "cpython-3.99.0rc1"),
        ("python-version: 3.x, check-latest: true", "cpython-3.98.2"),
    ],
)
async def test_asks_uv_for_the_matching_build(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, inputs: str, build: str
) -> None:
    install_fake_uv(tmp_path, monkeypatch, "echo 'error: no network' >&2; exit 2")
    harness = RunnerHarness(tmp_path)
    result = await harness.run_steps(f"- {{uses: actions/setup-python@v5, with: {{{inputs}}}}}")
    assert "cannot be downloaded (uv: error: no network). Install it" in harness.log.text
    assert (result.status == "success") == ("check-latest" in inputs), (
        "an installed version can stand in for the latest"
    )
    assert (tmp_path / "asked").read_text().strip().removesuffix("-linux-x86_64-gnu") == build


@pytest.mark.slow
async def test_a_python_is_downloaded_once(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    install = (
        f'mkdir -p "$UV_PYTHON_INSTALL_DIR/it/bin"; ln -s {sys.executable} "$UV_PYTHON_INSTALL_DIR/it/bin/python3.98"'
    )
    install_fake_uv(tmp_path, monkeypatch, install)
    harness = RunnerHarness(tmp_path)
    steps = """
- {id: python, uses: actions/setup-python@v5, with: {python-version: '3.98'}}
- run: '[ "$(command -v python)" = "${{ steps.python.outputs.python-path }}" ]'
"""
    for _ in range(2):
        result = await harness.run(harness.make_task(make_single_job_workflow(steps)), seconds=60)
        assert result.status == "success", harness.log.text
    assert len((tmp_path / "asked").read_text().splitlines()) == 1


@pytest.mark.slow
async def test_user_site_is_visible_and_system_site_is_not(tmp_path: Path) -> None:
    harness = RunnerHarness(tmp_path)
    steps = f"""
- uses: actions/setup-python@v5
- shell: python
  run: |
{indent(WHEEL, "    ")}
- run: |
    pip install --user --no-index ./own-1-py3-none-any.whl
    python - <<'END'
    import own, site, sys
    assert site.ENABLE_USER_SITE
    own = (sys.prefix, site.getuserbase())
    assert all(path.startswith(own) for path in sys.path if path.endswith("-packages")), sys.path
    END
"""
    result = await harness.run(harness.make_task(make_single_job_workflow(steps)), seconds=60)
    assert result.status == "success", harness.log.text


@pytest.mark.slow
async def test_a_directory_that_landlock_denies_is_skipped(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "home/.local/bin").mkdir(parents=True)
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    isolation = IsolationSettings("landlock")
    settings = RunnerSettings(env=filter_environment(os.environ), grace=SHORT_GRACE, isolation=isolation)
    harness = RunnerHarness(tmp_path, settings)
    steps = "- {uses: actions/setup-python@v5, with: {python-version: 3.x}}"
    result = await harness.run(harness.make_task(make_single_job_workflow(steps)), 180)
    assert result.status == "success", harness.log.text
