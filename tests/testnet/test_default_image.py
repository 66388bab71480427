"""Builds Coterie's own recipe on a minimal Debian, which stands in for Ubuntu, and runs a job in the result."""

import os
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from coterie.app.init_and_join import init_coterie
from support.daemon_with_history import OFFLINE_SETTINGS
from support.real_daemon import DaemonProcess, kill_on_exit, make_isolated_env
from testnet.test_images import run_matrix, wait_for_image

pytestmark = [
    pytest.mark.skipif(os.geteuid() != 0, reason="it builds with root's Podman"),
    *map(pytest.mark.needs_tool, ("mmdebstrap", "podman")),
    pytest.mark.daemons,
    pytest.mark.nightly,
]

BASE = "localhost/stand-in"
WORKFLOW = r"""
on: push
jobs:
  it:
    runs-on: ubuntu-latest
    steps:
      - run: |
          set -x
          for program in autoconf automake bc bison brotli cmake curl file flex g++ gcc gh git git-lfs gpg jq less \
              lz4 m4 make ninja patch patchelf perl pigz pip pipx pkg-config psql python python3 rsync shellcheck \
              sqlite3 tar tree wget xz yamllint zip zstd cargo clang composer javac mvn npm ruby; do
            $program --version >/dev/null
          done
          ant -version
          ssh -V && dig -v && ip -V && unzip -v && 7z i >/dev/null && openssl version && lsb_release --id
          test "$(LC_ALL=en_US.UTF-8 locale charmap)" = UTF-8
      - run: |
          printf '#include <stdio.h>\n#include <zlib.h>\nint main() { puts(zlibVersion()); }\n' >main.c
          printf 'project(it C)\nadd_executable(it main.c)\ntarget_link_libraries(it z)\n' >CMakeLists.txt
          cmake -G Ninja -B build && cmake --build build && build/it
          python -m venv venv && venv/bin/pip --version
      - run: sudo apt-get install --yes hello && hello
"""


def configure_podman(directory: Path) -> dict[str, str]:
    """Return the variables for a Podman that has its own storage, and creates neither networks nor cgroups."""
    (storage := directory / "storage.conf").write_text(
        f'[storage]\ndriver = "overlay"\ngraphroot = "{directory}/podman"\nrunroot = "{directory}/run"\n'
    )
    (settings := directory / "containers.conf").write_text(
        '[containers]\nnetns = "host"\ncgroups = "disabled"\n'
        'default_ulimits = ["nofile=1024:4096", "nproc=1024:4096"]\n'
        '[engine]\ncgroup_manager = "cgroupfs"\nevents_logger = "file"\nruntime = "runc"\n'
    )
    return {"CONTAINERS_STORAGE_CONF": str(storage), "CONTAINERS_CONF": str(settings), "TMPDIR": str(directory)}


@pytest.mark.needs_tool("runc")
def test_the_default_recipe_has_the_common_commands(tmp_path: Path) -> None:
    (tmp_path / "it.yml").write_text(WORKFLOW)
    init_coterie(tmp_path / "data", "recipe")
    settings = {"isolation": "bwrap", **OFFLINE_SETTINGS}
    daemon = DaemonProcess(tmp_path / "data", settings=settings, env={"COTERIE_CONTAINER_ENGINE": "none"})
    with kill_on_exit(daemon.start()), TemporaryDirectory(dir="/tmp") as name:  # Podman needs a short path
        env = {**make_isolated_env(tmp_path), **configure_podman(Path(name)), "COTERIE_SOCKET": str(daemon.socket)}
        subprocess.run(["mmdebstrap", "--quiet", "--variant=minbase", "trixie", f"{name}/base.tar"], check=True)
        subprocess.run(["podman", "import", f"{name}/base.tar", BASE], env=env, check=True)
        daemon.wait_until_ready()
        command = ["image", "set", "ubuntu-latest", "--build-arg", f"BASE={BASE}"]
        subprocess.run([sys.executable, "-m", "coterie.cli", *command], env=env, check=True)
        digest = wait_for_image(daemon, 1)
        log = run_matrix(daemon, tmp_path / "it.yml")[1]
    assert f"Image: {digest}" in log
    assert "Hello, world!" in log
