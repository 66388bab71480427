"""Default resource limits for jobs."""

import os
import shutil
from pathlib import Path
from typing import Final

from coterie.system.machine import get_memory_bytes

JOB_PROCESSES: Final = 4096
JOB_FILES: Final = 65_536
ACTION_URL: Final = "https://github.com"


def compute_default_job_memory() -> int:
    """Return 7/8 of the machine's memory, leaving the rest for the daemon and other programs."""
    return get_memory_bytes() * 7 // 8


def compute_default_job_disk(directory: Path) -> int:
    """Return half of the free space on the file system of `directory`, which need not exist yet."""
    return shutil.disk_usage(next(path for path in (directory, *directory.parents) if os.path.isdir(path))).free // 2
