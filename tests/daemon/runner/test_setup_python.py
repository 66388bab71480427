"""Tests `actions/setup-python` with the locally installed interpreters."""

import os
import sys
from importlib.metadata import version
from pathlib import Path
from textwrap import indent

import pytest

from coterie.runner.job_helpers.programs import Version, find_local_pythons, is_in_range
from support.runner_harness import RunnerHarness, make_single_job_workflow


@pytest.mark.parametrize(
    ("version", "range_", "inside"),
    [
        ((3, 11, 7), "3.11", True),
        ((3, 11, 7), "3.1", False),
        ((3, 11, 7), "3.11.7", True),
        ((3, 11, 7), "3.11.6", False),
        ((3, 11, 7), "3.x", True),
        ((3, 11, 7), "x", True),
        ((3, 11, 7), "3.11-dev", True),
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
    ],
)
def test_version_range_matching(version: Version, range_: str, inside: bool) -> None:
    assert is_in_range(version, range_) == inside


@pytest.mark.parametrize("range_", ["pypy3.9", "latest", "3.11 or so"])
def test_rejects_invalid_ranges(range_: str) -> None:
    with pytest.raises(ValueError):
        is_in_range((3, 11, 7), range_)


async def test_job_gets_its_own_python_environment(tmp_path: Path) -> None:
    harness = RunnerHarness(tmp_path)
    local_version = f"{sys.version_info[0]}.{sys.version_info[1]}"
    steps = f"""
- id: python
  uses: actions/setup-python@v5
  with: {{python-version: "{local_version}"}}
- run: |
    [ "$(command -v python)" = "${{{{ steps.python.outputs.python-path }}}}" ]
    [ "$pythonLocation/bin/pip" = "$(command -v pip)" ]
    [ "$(pip --version | cut -d' ' -f1)" = pip ]
    python -c 'import sys; assert sys.prefix != sys.base_prefix and "{local_version}" in sys.version, sys.version'
"""
    result = await harness.run(harness.make_task(make_single_job_workflow(steps)), seconds=60)
    assert result.status == "success", harness.log.text


async def test_uv_sees_the_environment_as_a_system_python(tmp_path: Path) -> None:
    """uv probes interpreters with a `get_interpreter_info` script.

    It does not accept a virtual environment for `--system` or as the base of a new environment.
    """
    steps = """
- uses: actions/setup-python@v5
- run: python -I -c 'get_interpreter_info = 1; import sys; assert sys.prefix == sys.base_prefix == "'$pythonLocation'"'
"""
    harness = RunnerHarness(tmp_path)
    result = await harness.run(harness.make_task(make_single_job_workflow(steps)), seconds=60)
    assert result.status == "success", harness.log.text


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
    assert "pip failed to install pip==1.999: " in result.reason, harness.log.text


def install_fake_uv(directory: Path, monkeypatch: pytest.MonkeyPatch, script: str) -> None:
    """Put a fake uv on the PATH that runs `script` for every command except `--version`."""
    uv = directory / "uv"
    uv.write_text(f"#!/bin/sh\ncase $1 in --version) echo 'uv 0.5.11 (x)';; *) {script};; esac\n")
    uv.chmod(0o755)
    monkeypatch.setenv("PATH", f"{directory}:{os.environ['PATH']}")


def test_pyenv_root_is_searched(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    directory = tmp_path / "pyenv" / "versions" / "3.99.1" / "bin"
    directory.mkdir(parents=True)
    (directory / "python3.99").symlink_to(sys.executable)
    monkeypatch.setenv("PYENV_ROOT", str(tmp_path / "pyenv"))
    assert find_local_pythons(str(tmp_path / "home"))[3, 99] == [os.path.realpath(sys.executable)]


async def test_reports_an_unavailable_python_version(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    install_fake_uv(tmp_path, monkeypatch, "echo 'error: no network' >&2; exit 2")
    harness = RunnerHarness(tmp_path)
    result = await harness.run_steps("- {uses: actions/setup-python@v5, with: {python-version: '2.3'}}")
    assert result.status == "failure"
    assert "'2.3' was not found on this machine (installed: " in result.reason
    assert "uv cannot download it (error: no network). Install it" in result.reason


async def test_uv_installs_a_missing_python(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    install_fake_uv(tmp_path, monkeypatch, f"echo $* >>{tmp_path}/asked; echo {sys.executable}")
    harness = RunnerHarness(tmp_path)
    steps = """
- id: python
  uses: actions/setup-python@v5
  with: {python-version: '3.99'}
- run: '[ "$(command -v python)" = "${{ steps.python.outputs.python-path }}" ]'
"""
    result = await harness.run(harness.make_task(make_single_job_workflow(steps)), seconds=60)
    assert result.status == "success", harness.log.text
    calls = (tmp_path / "asked").read_text().splitlines()
    assert calls == ["--no-progress python install 3.99", "--no-progress python find 3.99"]


async def test_a_python_is_fetched_once(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    marker = '"$UV_PYTHON_INSTALL_DIR"/it'
    fetch = f'mkdir -p "$UV_PYTHON_INSTALL_DIR"; echo fetched | tee {marker} >>{tmp_path}/asked'
    install_fake_uv(tmp_path, monkeypatch, f"[ -e {marker} ] || {{ {fetch}; }}; echo {sys.executable}")
    harness = RunnerHarness(tmp_path)
    steps = "- {uses: actions/setup-python@v5, with: {python-version: '3.99'}}"
    for _ in range(2):
        result = await harness.run(harness.make_task(make_single_job_workflow(steps)), seconds=60)
        assert result.status == "success", harness.log.text
    assert (tmp_path / "asked").read_text() == "fetched\n"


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
