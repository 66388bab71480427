"""Tests that a job cannot change what its sandbox is made of: the layers of its overlay mounts, and devices."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from coterie.actions.runner.jobs.runner_settings import RunnerSettings, filter_environment
from coterie.sandbox.isolation.isolation import IsolationSettings, ResourceLimits
from support.runner_harness import SHORT_GRACE, RunnerHarness

pytestmark = pytest.mark.slow


@pytest.fixture
def toolchain(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    (directory := tmp_path / "home/.nvm").mkdir(parents=True)
    (directory / ".npmrc").write_text("_auth=s3cr3t\n")
    monkeypatch.setenv("NVM_DIR", str(directory))
    return directory


def make_harness(directory: Path, disk: int = 0) -> RunnerHarness:
    isolation, limits = IsolationSettings("bwrap"), ResourceLimits(disk=disk)
    settings = RunnerSettings(env=filter_environment({}), grace=SHORT_GRACE, isolation=isolation, job_limits=limits)
    return RunnerHarness(directory, settings)


@pytest.mark.usefixtures("toolchain")
async def test_a_job_cannot_reach_the_layers_of_its_overlays(tmp_path: Path) -> None:
    """A whiteout is a character device in the upper layer. Without it, the hidden file would be back."""
    harness = make_harness(tmp_path)
    steps = f"""
- run: |
    touch "$NVM_DIR/changed"
    upper=$(grep " $NVM_DIR " /proc/self/mountinfo | grep -o 'upperdir=[^,]*' | tail -n 1 | cut -d= -f2)
    test -n "$upper"
    sudo find "$upper" {harness.work_dir} /proc/1/fd/*/ /dev/.[!.]* -name .npmrc -type c -printf 'reached %p\\n' || true
    test ! -e "$NVM_DIR/.npmrc"
"""
    assert (await harness.run_steps(steps)).status == "success", harness.log.text
    assert not [line for line in harness.log.lines if line.startswith("reached ")]
    assert set(os.listdir(harness.work_dir)) <= {"removed"}


@pytest.mark.usefixtures("toolchain")
async def test_changes_to_an_overlay_count_toward_the_disk_limit(tmp_path: Path) -> None:
    steps = '- run: for name in a b c; do head -c 3M /dev/zero >"$NVM_DIR/$name"; done; sleep 20'
    result = await make_harness(tmp_path, disk=4 * 2**20).run_steps(steps)
    assert "exceeded its disk limit" in result.reason


@pytest.mark.skipif(os.geteuid() != 0, reason="creating a device requires root")
def test_root_changes_only_its_own_copy_of_a_device(tmp_path: Path) -> None:
    """The device is in a file system of the test's own mount namespace."""
    sandbox = f"""
import os
from coterie.sandbox.processes.namespaces import enter_sandbox
own, layers = "{tmp_path}/own", "{tmp_path}/layers"
paths = (), (), ("/dev/it",), ()
enter_sandbox(own, own + "/tmp", [], [], network=False, read_paths=lambda: paths, layers_dir=layers)
os.chmod("/dev/it", 0o666)
print("changed", flush=True)
"""
    (tmp_path / "own/tmp").mkdir(parents=True)
    script = 'mount -t tmpfs dev /dev; mknod -m 600 /dev/it c 1 3; "$0" -c "$1"; stat -c %a /dev/it'
    command = ("unshare", "--mount", "sh", "-ec", script, sys.executable, sandbox)
    assert subprocess.run(command, capture_output=True, text=True, check=True).stdout.split() == ["changed", "600"]
