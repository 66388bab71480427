"""Tests the built-in actions in a job container. The image has only BusyBox: no Python, git, GNU tar or C library."""

import os
import re
import shutil
import subprocess
import sys
import tarfile
import tempfile
import zipfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from coterie.actions.runner.built_in.action import translate_lines
from coterie.actions.runner.built_in.container_runtime import locate_libraries
from coterie.actions.runner.jobs.runner_settings import RunnerSettings, filter_environment
from coterie.sandbox.isolation.isolation import IsolationSettings, Level
from support.checkout_harness import CheckoutHarness, run_git
from support.container_engine import IMAGE, require_container_engine
from support.ordinary_user import NOBODY, run_as_ordinary_user
from support.runner_harness import SHORT_GRACE, RunnerHarness, make_single_job_workflow

TIMEOUT_S = 180


def make_harness(directory: Path, level: Level = "host") -> CheckoutHarness:
    require_container_engine()
    harness = CheckoutHarness(directory)
    settings = RunnerSettings(env=filter_environment(os.environ), grace=SHORT_GRACE, isolation=IsolationSettings(level))
    harness.runner_harness = RunnerHarness(directory, settings)
    return harness


async def run(harness: CheckoutHarness, steps: str, container: str = IMAGE) -> str:
    workflow, runner = make_single_job_workflow(steps, job=f"container: {container}"), harness.runner_harness
    result = await runner.run(runner.make_task(workflow, source=harness.pack_source_tree(workflow)), TIMEOUT_S)
    assert result.status == "success", runner.log.text
    return runner.log.text


def test_translates_every_path_of_an_input() -> None:
    assert translate_lines("/a\n  !/a/b\nc/a", lambda path: f"/x{path}") == "/x/a\n  !/x/a/b\nc/a"


def test_pythons_own_library_precedes_that_of_the_system(monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(Path, "read_text", lambda *_, **__: "1 /lib/libc.so.6\n2 /opt/lib/libpython3.so\n3 /lib/ld-2.so")
        _, directories = locate_libraries()
    assert directories[:2] == ["/opt/lib", "/lib"]


@pytest.mark.system
@pytest.mark.parametrize("level", ["host", pytest.param("bwrap", marks=pytest.mark.nightly)])
async def test_actions_have_the_paths_and_the_user_of_the_container(tmp_path: Path, level: Level) -> None:
    (tmp_path / "secret").write_text("of the machine")
    cache = 'with: {path: "/tmp/cached\\n~/cached", key: it}'
    steps = f"""
- uses: actions/checkout@v5
- run: |
    test "$(stat -c %u file) $(cat file)" = "1234 3" && test ! -e .git
    mkdir /tmp/cached ~/cached && echo 1 >/tmp/cached/a && echo 2 >~/cached/b
    ln -s {tmp_path}/secret link
- {{uses: actions/cache/save@v4, {cache}}}
- {{uses: actions/upload-artifact@v4, with: {{name: it, path: /tmp/cached}}}}
- {{uses: actions/upload-artifact@v4, with: {{path: link, if-no-files-found: error}}, id: up, continue-on-error: true}}
- run: rm -r /tmp/cached ~/cached && test ${{{{ steps.up.outcome }}}} = failure
- {{uses: actions/cache/restore@v4, {cache}}}
- {{uses: actions/download-artifact@v4, with: {{name: it, path: /tmp/down}}}}
- run: test "$(cat /tmp/cached/a ~/cached/b /tmp/down/a | xargs) $(stat -c %u /tmp/down/a)" = "1 2 1 1234"
"""
    log = await run(make_harness(tmp_path, level), steps, f"{{image: {IMAGE}, options: --user 1234}}")
    assert "because the container lacks git" in log


@pytest.fixture
def git_image(tmp_path: Path) -> Iterator[str]:
    """An image with the machine's git, and a `node` of its own."""
    engine, name, root = require_container_engine().program, f"localhost/coterie-git:{os.getpid()}", tmp_path / "image"
    git = shutil.which("git")
    libraries = re.findall(r"/\S+", subprocess.run(["ldd", git], capture_output=True, text=True, check=True).stdout)
    for source, path in (
        (git, "/bin/git"),
        (shutil.which("busybox"), "/bin/busybox"),
        *zip(libraries, libraries, strict=True),
    ):
        (root / path[1:]).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(source, root / path[1:])
    for program in ("sh", "tail", "stat"):
        (root / "bin" / program).symlink_to("busybox")
    (root / "bin/node").write_text("#!/bin/sh\necho v98.0.0")
    (root / "bin/node").chmod(0o755)
    (root / "tmp").mkdir()
    (root / "tmp").chmod(0o1777)
    with tarfile.open(tmp_path / "image.tar", "w") as tar:
        tar.add(root, ".")
    subprocess.run([engine, "import", tmp_path / "image.tar", name], capture_output=True, check=True)
    yield name
    subprocess.run([engine, "rmi", name], capture_output=True, check=True)


@pytest.mark.nightly
async def test_actions_use_the_tools_of_the_image(tmp_path: Path, git_image: str) -> None:
    harness = make_harness(tmp_path)
    (harness.root / ".nvmrc").write_text("98")
    steps = """
- uses: actions/checkout@v5
- {uses: actions/setup-node@v4, with: {node-version-file: "${{ github.workspace }}/.nvmrc"}}
- run: |
    set -x
    test "$(git log -1 --format=%s) $(stat -c %u .git)" = "commit 3 1234"
    case "$(command -v node) $(node)" in /__t/node/98.0.0/*v98.0.0) ;; *) exit 1 ;; esac
"""
    log = await run(harness, steps, f"{{image: {git_image}, options: --user 1234}}")
    assert "the machine's git" not in log


@pytest.mark.nightly
@pytest.mark.needs_tool("git-lfs")
async def test_git_status_works_after_an_lfs_checkout_without_git_lfs(tmp_path: Path, git_image: str) -> None:
    harness = make_harness(tmp_path)
    run_git(harness.root, "lfs", "install", "--local")
    run_git(harness.root, "lfs", "track", "*.bin")
    (harness.root / "model.bin").write_text("weights")
    run_git(harness.root, "add", ".")
    run_git(harness.root, "commit", "-qm", "large")
    steps = """
- {uses: actions/checkout@v5, with: {lfs: true}}
- run: |
    set -x
    echo 4 >file
    test "$(tail model.bin)$(git status --porcelain 2>&1)" = "weights M file"
    printf changed >model.bin
    if git add model.bin; then exit 1; fi
"""
    await run(harness, steps, f"{{image: {git_image}, options: --user 1234}}")


@pytest.mark.nightly
async def test_setup_actions_download_into_an_image_without_pip(tmp_path: Path) -> None:
    harness = make_harness(tmp_path)
    with zipfile.ZipFile(harness.root / "uv-98.0.0-py3-none-any.whl", "w") as wheel:
        program = zipfile.ZipInfo("uv-98.0.0.data/scripts/uv")
        program.external_attr = 0o100755 << 16
        wheel.writestr(program, "#!/bin/sh\necho uv 98.0.0")
        wheel.writestr("uv-98.0.0.dist-info/METADATA", "Metadata-Version: 2.1\nName: uv\nVersion: 98.0.0\n")
        wheel.writestr("uv-98.0.0.dist-info/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
        wheel.writestr("uv-98.0.0.dist-info/RECORD", "")
    steps = """
- uses: actions/checkout@v5
- {uses: astral-sh/setup-uv@v7, with: {version: 98.0.0}, env: {PIP_NO_INDEX: 1, PIP_FIND_LINKS: .}}
- run: test "$(uv)" = "uv 98.0.0"
"""
    await run(harness, steps)


@pytest.mark.nightly
async def test_actions_run_outside_a_container_in_which_python_does_not_start(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("coterie.actions.runner.containers.job_container.prepare_runtime", lambda _: [])
    log = await run(make_harness(tmp_path), "- uses: actions/checkout@v5\n- run: test -e file")
    assert "This action runs outside the job container" in log


_WORKFLOW = """
on: push
jobs:
  it:
    runs-on: ubuntu-latest
    container: {image: localhost/small, options: --user 1234}
    steps:
      - uses: actions/checkout@v5
      - run: cp ci.yml /tmp/report && test $(stat -c %u ci.yml) = 1234
      - {uses: actions/upload-artifact@v4, with: {path: /tmp/report, if-no-files-found: error}}
"""


@pytest.mark.nightly
@pytest.mark.needs_tool("newuidmap")
@pytest.mark.skipif(os.geteuid() != 0, reason="the test sets up another user")
def test_an_ordinary_user_has_actions_in_containers_and_a_healthy_doctor() -> None:
    engine = require_container_engine().program
    with tempfile.TemporaryDirectory(dir="/var/tmp") as name:
        top = Path(name)
        (top / "app").mkdir()
        (top / "app/ci.yml").write_text(_WORKFLOW)
        subprocess.run([engine, "save", "--quiet", "--output", top / "image.tar", IMAGE], check=True)
        subprocess.run(["chown", "-R", f"{NOBODY}:{NOBODY}", top], check=True)
        coterie = f"{sys.executable} -m coterie.cli"
        script = f"podman load -qi ../image.tar && podman tag {IMAGE} small && {coterie} run ci.yml && {coterie} doctor"
        env = {
            **filter_environment(os.environ),
            "HOME": name,
            "XDG_RUNTIME_DIR": name,
            "COTERIE_SOCKET": f"{name}/socket",
        }
        options = {"cwd": top / "app", "env": env, "capture_output": True, "text": True, "timeout": 2 * TIMEOUT_S}
        result = run_as_ordinary_user(
            ["sh", "-c", f"{script}; kill $(find .. -name pause.pid -exec cat {{}} +)"], **options
        )
        assert "✓ containers" in result.stdout, result.stdout + result.stderr
