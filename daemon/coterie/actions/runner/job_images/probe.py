"""Checks that jobs can start in an image, before this machine offers it."""

import sys
from pathlib import Path
from typing import Final

import trio

from coterie.actions.runner.job_images.layout import add_image
from coterie.actions.runner.job_images.store import UnpackedImage
from coterie.actions.runner.jobs.job_runner import JobRunner
from coterie.sandbox.isolation.isolation import NotConfined, ResourceLimits
from coterie.sandbox.isolation.job_processes import (
    CannotStart,
    Grace,
    JobCommand,
    SupervisorLost,
    job_processes,
)
from coterie_protocols.errors import UserError

PROBE_S_MAX: Final = 120.0
_SCRIPT: Final = "import coterie.actions.runner.job_helpers, ctypes, ssl"
_COMMAND: Final = ("/bin/sh", "-c", '"$0" -I -c "$1"', sys.executable, _SCRIPT)
"""Python's launcher is a shell script. Started directly, a missing shell would look like a missing Python."""


async def probe_image(jobs: JobRunner, image: UnpackedImage) -> None:
    """Start Coterie's Python in the image. Raise UserError if that fails."""
    isolation, output = await jobs.find_isolation(), [f"it did not start within {PROBE_S_MAX:.0f} s"]
    async with jobs.open_scratch_workspace() as workspace:
        confinement = isolation.build_job_confinement(workspace, ResourceLimits(), network=False)
        confinement = await trio.to_thread.run_sync(add_image, confinement, image, jobs.settings)
        with trio.move_on_after(PROBE_S_MAX):
            async with job_processes(jobs.supervisors, Grace(), confinement) as processes:
                try:
                    exit_ = await processes.run(JobCommand(_COMMAND, {}, Path("/")), lambda line: output.append(line))
                except NotConfined as error:
                    output.append(error.reason)
                except (CannotStart, SupervisorLost) as error:
                    output.append(str(error))
                else:
                    if exit_.ok:
                        return
                    output[0] = f"exit code {exit_.returncode}"
    hint = "the image needs /bin/sh, and the data directory a file system such as ext4, XFS or Btrfs"
    raise UserError(f"jobs cannot start in the image: {output[-1][:300]}", hint)
