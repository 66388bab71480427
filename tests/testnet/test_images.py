"""Two ordinary users' machines run the same jobs in an image that only one of them could pull.

The first has this machine's distribution, and the second has another one.
"""

import json
import os
import re
import shutil
import statistics
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from datetime import datetime
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from coterie.app.init_and_join import init_coterie, join
from support import ordinary_user, other_debian
from support.daemon_with_history import OFFLINE_SETTINGS
from support.image_registry import serve_registry
from support.job_engine import NEEDS_JOB_ENGINE
from support.job_images import build_layer, build_system, file, write_docker_archive
from support.real_daemon import DaemonProcess, kill_on_exit, make_isolated_env, until

pytestmark = [*NEEDS_JOB_ENGINE, pytest.mark.needs_tool("busybox"), pytest.mark.daemons, pytest.mark.nightly]

DEADLINE_S = 300.0
NAMES = ("first", "second")
WORKFLOW = """
on: push
jobs:
  it:
    strategy: {matrix: {machine: [first, second]}}
    runs-on: [%s, '${{ matrix.machine }}']
    steps:
      - run: |
          echo "found $(/opt/tools/tool) on ${{ matrix.machine }} as $(id -un)"
          first_lines() { for program; do $program --version 2>&1 | head -1; done; }
          echo "versions of ${{ matrix.machine }}:" $(first_lines /usr/bin/git tar sed)
      - if: %s
        run: test "$(sudo stat -c %%u /srv /usr | xargs)" = '70 0' && sudo -u server touch /srv/file
"""


@pytest.fixture
def top() -> Iterator[Path]:
    with TemporaryDirectory(dir="/tmp") as name:  # other users cannot reach tmp_path
        os.chown(name, ordinary_user.NOBODY, ordinary_user.NOBODY)
        yield Path(name)


def start_machine(stack: ExitStack, home: Path, ids_dir: Path, system: Path | None = None) -> DaemonProcess:
    subprocess.run(["chown", "-R", f"{ordinary_user.NOBODY}:{ordinary_user.NOBODY}", home], check=True)
    ids_dir.mkdir()
    settings = {"isolation": "bwrap", "labels": [home.name], **OFFLINE_SETTINGS}
    env = {"PATH": other_debian.PATH if system else os.environ["PATH"], "COTERIE_CONTAINER_ENGINE": "none"}
    wrapper = ordinary_user.build_wrapper(ids_dir, system)
    daemon = DaemonProcess(home / home.name, wrapper=wrapper, settings=settings, env=env)
    stack.enter_context(kill_on_exit(daemon.start()))
    daemon.wait_until_ready()
    return daemon


def wait_for_image(daemon: DaemonProcess, machines: int) -> str:
    """Wait until the machines have the only image ready, and return its digest."""
    [image] = until(
        lambda: daemon.client.get("/v1/images")["images"],
        lambda images: [machine["problem"] for machine in images[0]["machines"]] == [""] * machines,
        DEADLINE_S,
    )
    return image["variants"][0]["digest"]


def run_matrix(daemon: DaemonProcess, path: Path) -> tuple[str, str]:
    run = daemon.wait_until_finished(id_ := daemon.submit(path), DEADLINE_S)
    log = daemon.run_command("logs", id_).stdout
    assert run["status"] == "success", log
    return id_, log


def read_versions(log: str) -> list[list[str]]:
    """Return the version of each program on each machine."""
    return [re.findall(r"\d+\.\d+", re.findall(f"versions of {name}: (git .*)", log)[0]) for name in NAMES]


def run_locally(daemon: DaemonProcess, project: Path, **variables: str) -> str:
    """Run the job of the second machine with `coterie run`, as the daemon's user, and return the output."""
    command = [*daemon.wrapper, sys.executable, "-m", "coterie.cli", "run", "image.yml", "--label", "second"]
    env = {**make_isolated_env(project.parent), **daemon.env, **variables}
    local = subprocess.run(
        [*command, "--matrix", "machine:second"], cwd=project, env=env, capture_output=True, text=True
    )
    return local.stdout + local.stderr


def measure_job(daemon: DaemonProcess, path: Path, label: str) -> float:
    path.write_text(f"on: push\njobs: {{it: {{runs-on: [{label}, first], steps: [{{run: 'true', shell: sh}}]}}}}")
    [job] = daemon.wait_until_finished(daemon.submit(path), DEADLINE_S)["jobs"]
    assert job["status"] == "success"
    start, end = (datetime.fromisoformat(job[key]) for key in ("started_at", "ended_at"))
    return (end - start).total_seconds()


def test_the_same_job_on_every_machine(top: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (top / "own.yml").write_text(WORKFLOW % ("self-hosted", "false"))
    (top / "image.yml").write_text(WORKFLOW % ("ubuntu-latest", "true"))
    (storage := tmp_path / "storage.conf").write_text(
        f'[storage]\ndriver = "vfs"\ngraphroot = "{tmp_path}/podman"\nrunroot = "{top}/run"\n'
    )
    system, layer = other_debian.ensure_root(), build_system("1", ("git",))
    monkeypatch.setenv("TMPDIR", str(top))
    with ExitStack() as stack:
        init_coterie(top / "first/first", "images")
        first = start_machine(stack, top / "first", tmp_path / "first")
        with serve_registry(tmp_path / "registry") as registry, monkeypatch.context() as patch:
            patch.setenv("CONTAINERS_STORAGE_CONF", str(storage))
            patch.setenv("CONTAINERS_REGISTRIES_CONF", str(registry.client_settings))
            result = first.run_command("image", "set", "ubuntu-latest", registry.push("ci", layer=layer))
            assert result.code == 0, result.stderr
        token = first.client.invite({"roles": ["work", "submit"], "uses": 1, "valid_s": 600.0})["token"]
        join(top / "second/second", token, "second", (), 2)
        second = start_machine(stack, top / "second", tmp_path / "second", system)  # the registry is gone
        digest = wait_for_image(first, 2)

        own_versions = read_versions(run_matrix(second, top / "own.yml")[1])
        assert own_versions[0] != own_versions[1]
        old_run, log = run_matrix(second, top / "image.yml")
        assert all(f"found tool 1 on {name} as runner" in log for name in NAMES), log
        versions = read_versions(log)
        assert versions[0] == versions[1] != own_versions[1]
        print(f"versions without an image: {own_versions}, and in one: {versions}")
        assert log.count(f"Image: {digest}") == 2
        assert digest in second.run_command("explain", old_run, "it (first)").stdout

        times = [
            [measure_job(first, top / "x.yml", label) for label in ("self-hosted", "ubuntu-latest")] for _ in range(7)
        ]
        without_s, with_s = map(statistics.median, zip(*times, strict=True))
        print(f"an empty job takes {without_s:.3f} s without an image, and {with_s:.3f} s in one")
        assert with_s <= 2 * without_s

        write_docker_archive(top / "bad.tar", [build_layer(file("no-shell"))])
        first.run_command("image", "set", "ubuntu-latest", top / "bad.tar").assert_error(2, "jobs cannot start")
        assert wait_for_image(first, 2) == digest
        assert len(list(first.data_dir.glob("job-images/*/root"))) == 1

        new_digest = write_docker_archive(
            top / "new.tar", [build_system("2"), build_layer(file("large", os.urandom(5 * 2**20)))]
        )
        assert first.run_command("image", "set", "ubuntu-latest", top / "new.tar").code == 0
        assert wait_for_image(first, 2) == new_digest
        assert run_matrix(first, top / "image.yml")[1].count("found tool 2 on") == 2
        unpacked = second.data_dir / "job-images"
        until(lambda: list(unpacked.glob("*/root")), lambda roots: len(roots) == 1, DEADLINE_S)

        rerun = json.loads(second.run_command("rerun", old_run, "--json").stdout)["run"]
        assert second.wait_until_finished(rerun, DEADLINE_S)["status"] == "success"
        assert second.run_command("logs", rerun).stdout.count("found tool 1 on") == 2

        (project := top / "second/project").mkdir()
        shutil.copy(top / "image.yml", project)
        copies = top / "second/.local/state/coterie/local-work/job-images"
        for variables, count in (({"COTERIE_DATA_DIR": second.data_dir}, 0), ({"COTERIE_SOCKET": second.socket}, 1)):
            output = run_locally(second, project, **variables)
            assert "found tool 2 on second as runner" in output, output
            assert f"Image: {new_digest}" in output
            assert len(list(copies.glob("*/root"))) == count

        assert first.run_command("image", "remove", "ubuntu-latest").code == 0
        until(lambda: list(unpacked.glob("*/root")), lambda roots: not roots, DEADLINE_S)
        assert "Image:" not in run_locally(second, project, COTERIE_SOCKET=str(second.socket))
        assert not list(copies.glob("*/root"))
