"""Runs user scripts from files in a separate Python process, with or without a daemon."""

import json
import subprocess
import sys
from collections.abc import Generator, Mapping
from contextlib import contextmanager
from pathlib import Path

from coterie.app.init_and_join import init_coterie
from support.real_daemon import DaemonProcess, kill_on_exit, make_isolated_env

SCRIPTS_S_MAX = 300.0

# One process runs all scripts of a test file, to pay for Python's startup only once.
RUNNER = """
import json, os, runpy, sys, traceback
errors = {}
for name, path in json.load(sys.stdin).items():
    os.makedirs(f"{path}.d")
    os.chdir(f"{path}.d")
    try:
        runpy.run_path(path, run_name="__main__")
        errors[name] = ""
    except BaseException:
        errors[name] = traceback.format_exc()
print("\\n" + json.dumps(errors))
"""


def run_scripts(scripts: Mapping[str, str], directory: Path, socket: Path) -> dict[str, str]:
    """Run each script in a separate directory. Map each name to its traceback, or to an empty string on success."""
    directory.mkdir(parents=True)
    paths = {}
    for number, (name, text) in enumerate(scripts.items()):
        path = directory / f"script{number}.py"
        path.write_text(text)
        paths[name] = str(path)
    env = {**make_isolated_env(directory), "COTERIE_SOCKET": str(socket), "P2P_DATA_DIR": "state"}
    process = subprocess.run(
        [sys.executable, "-c", RUNNER],
        input=json.dumps(paths),
        capture_output=True,
        text=True,
        env=env,
        timeout=SCRIPTS_S_MAX,
        check=False,
    )
    assert process.returncode == 0, process.stderr
    errors: dict[str, str] = json.loads(process.stdout.splitlines()[-1])
    return errors


@contextmanager
def run_offline_daemon(directory: Path) -> Generator[DaemonProcess]:
    """Run a daemon that contacts no other machine."""
    init_coterie(directory / "one", "home")
    settings = {"public_network": False, "local_discovery": False, "port_mapping": False}
    daemon = DaemonProcess(directory / "one", settings={**settings, "untrusted_isolation": "standard"})
    with kill_on_exit(daemon):
        daemon.start().wait_until_ready()
        yield daemon


def run_scripts_with_daemon(scripts: Mapping[str, str], directory: Path) -> dict[str, str]:
    with run_offline_daemon(directory) as daemon:
        return run_scripts(scripts, directory / "scripts", daemon.socket)
