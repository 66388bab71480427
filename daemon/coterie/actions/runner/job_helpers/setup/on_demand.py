"""Downloads pipx or yarn once, and runs it. The arguments of this module are `PROGRAM ARGUMENT...`.

This pipx installs tools with Coterie's Python, whichever version the job has selected.
"""

import fcntl
import os
import shutil
import sys
from pathlib import Path
from typing import Final

from coterie.actions.runner.job_helpers.setup.programs import run_npm, run_pip
from coterie_protocols.errors import UserError

NOT_FOUND: Final = 127
"""The exit code that shells use for a missing command."""
_RUN_PIPX: Final = "import sys; sys.path.insert(0, sys.argv.pop(1)); from pipx.main import cli; sys.exit(cli())"


def _install(program: str, directory: Path) -> None:
    staging_dir = directory.with_suffix(".partial")
    shutil.rmtree(staging_dir, ignore_errors=True)
    if program == "yarn":
        run_npm("install", "--prefix", str(staging_dir), "yarn@1")
    else:
        run_pip("install", "--no-compile", "--target", str(staging_dir), "pipx")
    staging_dir.rename(directory)


def main() -> None:
    """Run the program. Stdout belongs to it, because scripts capture its output."""
    program, *arguments = sys.argv[1:]
    directory = Path(os.environ["RUNNER_TOOL_CACHE"], "on-demand", program)
    directory.parent.mkdir(exist_ok=True)
    with directory.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not directory.exists():
            print(f"Downloading {program}, which is not installed on this machine", file=sys.stderr, flush=True)
            try:
                _install(program, directory)
            except UserError as error:
                print(
                    f"GitHub's runners have {program} preinstalled, but it cannot be downloaded ({error.message}). "
                    "Install it on this machine.",
                    file=sys.stderr,
                )
                sys.exit(NOT_FOUND)
    if program == "yarn":
        yarn = directory / "node_modules" / ".bin" / "yarn"
        os.execv(yarn, (yarn, *arguments))
    # As on GitHub, tools do not get the job's Python, which may be too old for them or for pipx.
    os.environ.setdefault("PIPX_DEFAULT_PYTHON", os.path.realpath(sys.executable))
    os.execv(sys.executable, (sys.executable, "-I", "-S", "-c", _RUN_PIPX, str(directory), *arguments))


if __name__ == "__main__":
    main()
