"""`actions/setup-python` with the Pythons of this machine."""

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
def test_ranges(version: Version, range_: str, inside: bool) -> None:
    assert is_in_range(version, range_) == inside


@pytest.mark.parametrize("range_", ["pypy3.9", "latest", "3.11 or so"])
def test_what_is_no_range(range_: str) -> None:
    with pytest.raises(ValueError):
        is_in_range((3, 11, 7), range_)


async def test_a_job_has_a_python_of_its_own(tmp_path: Path) -> None:
    bench = RunnerHarness(tmp_path)
    here = f"{sys.version_info[0]}.{sys.version_info[1]}"
    steps = f"""
- id: python
  uses: actions/setup-python@v5
  with: {{python-version: "{here}"}}
- run: |
    [ "$(command -v python)" = "${{{{ steps.python.outputs.python-path }}}}" ]
    [ "$pythonLocation/bin/pip" = "$(command -v pip)" ]
    [ "$(pip --version | cut -d' ' -f1)" = pip ]
    python -c 'import sys; assert sys.prefix != sys.base_prefix and "{here}" in sys.version, sys.version'
"""
    result = await bench.run(bench.make_task(make_single_job_workflow(steps)), seconds=60)
    assert result.status == "success", bench.log.text


async def test_uv_takes_it_for_an_installed_python(tmp_path: Path) -> None:
    """uv asks each Python by a script of that name, and takes no environment for `--system` and for new ones."""
    steps = """
- uses: actions/setup-python@v5
- run: python -I -c 'get_interpreter_info = 1; import sys; assert sys.prefix == sys.base_prefix == "'$pythonLocation'"'
"""
    bench = RunnerHarness(tmp_path)
    result = await bench.run(bench.make_task(make_single_job_workflow(steps)), seconds=60)
    assert result.status == "success", bench.log.text


async def test_pip_is_as_new_as_that_of_coterie(tmp_path: Path) -> None:
    bench = RunnerHarness(tmp_path)
    steps = "- uses: actions/setup-python@v6\n- run: pip --version"
    result = await bench.run(bench.make_task(make_single_job_workflow(steps)), seconds=60)
    assert result.status == "success", bench.log.text
    [told] = [line for line in bench.log.lines if line.startswith("pip ") and " from " in line]
    assert told.startswith(f"pip {version('pip')} from {tmp_path}")


WHEEL = """
import zipfile
with zipfile.ZipFile("own-1-py3-none-any.whl", "w") as wheel:
    wheel.writestr("own.py", "")
    wheel.writestr("own-1.dist-info/METADATA", "Metadata-Version: 2.1\\nName: own\\nVersion: 1\\n")
    wheel.writestr("own-1.dist-info/WHEEL", "Wheel-Version: 1.0\\nRoot-Is-Purelib: true\\nTag: py3-none-any\\n")
    wheel.writestr("own-1.dist-info/RECORD", "own.py,,\\n")
"""


async def test_a_workflow_names_packages_and_a_version_of_pip(tmp_path: Path) -> None:
    bench = RunnerHarness(tmp_path)
    steps = f"""
- shell: python
  run: |
{indent(WHEEL, "    ")}
- {{uses: actions/setup-python@v6, with: {{pip-install: --no-index ./own-1-py3-none-any.whl}}}}
- run: python -c 'import own'
- {{uses: actions/setup-python@v6, with: {{pip-version: 1.999}}, env: {{PIP_NO_INDEX: 1}}}}
"""
    result = await bench.run(bench.make_task(make_single_job_workflow(steps)), seconds=60)
    assert "pip does not install pip==1.999: " in result.reason, bench.log.text


def uv_that(folder: Path, monkeypatch: pytest.MonkeyPatch, answer: str) -> None:
    """Puts a uv in the search path that does so when it is asked for a Python."""
    uv = folder / "uv"
    uv.write_text(f"#!/bin/sh\ncase $1 in --version) echo 'uv 0.5.11 (x)';; *) {answer};; esac\n")
    uv.chmod(0o755)
    monkeypatch.setenv("PATH", f"{folder}:{os.environ['PATH']}")


def test_a_pyenv_that_lies_elsewhere_is_found_by_its_variable(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    folder = tmp_path / "pyenv" / "versions" / "3.99.1" / "bin"
    folder.mkdir(parents=True)
    (folder / "python3.99").symlink_to(sys.executable)
    monkeypatch.setenv("PYENV_ROOT", str(tmp_path / "pyenv"))
    assert find_local_pythons(str(tmp_path / "home"))[3, 99] == [os.path.realpath(sys.executable)]


async def test_a_python_that_is_not_here(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    uv_that(tmp_path, monkeypatch, "echo 'error: no network' >&2; exit 2")
    bench = RunnerHarness(tmp_path)
    result = await bench.run_steps("- {uses: actions/setup-python@v5, with: {python-version: '2.3'}}")
    assert result.status == "failure"
    assert "'2.3' was not found on this machine, which has " in result.reason
    assert "uv cannot fetch it (error: no network). Install it" in result.reason


async def test_a_python_that_uv_fetches(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    uv_that(tmp_path, monkeypatch, f"echo $* >>{tmp_path}/asked; echo {sys.executable}")
    bench = RunnerHarness(tmp_path)
    steps = """
- id: python
  uses: actions/setup-python@v5
  with: {python-version: '3.99'}
- run: '[ "$(command -v python)" = "${{ steps.python.outputs.python-path }}" ]'
"""
    result = await bench.run(bench.make_task(make_single_job_workflow(steps)), seconds=60)
    assert result.status == "success", bench.log.text
    asked = (tmp_path / "asked").read_text().splitlines()
    assert asked == ["--no-progress python install 3.99", "--no-progress python find 3.99"]


async def test_a_python_is_fetched_once(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    there = '"$UV_PYTHON_INSTALL_DIR"/it'
    fetch = f'mkdir -p "$UV_PYTHON_INSTALL_DIR"; echo fetched | tee {there} >>{tmp_path}/asked'
    uv_that(tmp_path, monkeypatch, f"[ -e {there} ] || {{ {fetch}; }}; echo {sys.executable}")
    bench = RunnerHarness(tmp_path)
    steps = "- {uses: actions/setup-python@v5, with: {python-version: '3.99'}}"
    for _ in range(2):
        result = await bench.run(bench.make_task(make_single_job_workflow(steps)), seconds=60)
        assert result.status == "success", bench.log.text
    assert (tmp_path / "asked").read_text() == "fetched\n"


async def test_packages_of_the_user_are_seen_and_those_of_the_machine_are_not(tmp_path: Path) -> None:
    bench = RunnerHarness(tmp_path)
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
    result = await bench.run(bench.make_task(make_single_job_workflow(steps)), seconds=60)
    assert result.status == "success", bench.log.text
