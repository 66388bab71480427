"""Default resource limits for jobs."""

from typing import Final

from coterie.system.machine import get_memory_bytes

JOB_PROCESSES: Final = 4096
JOB_FILES: Final = 65_536
ACTION_URL: Final = "https://github.com"


def compute_default_job_memory() -> int:
    """Return 7/8 of the machine's memory, leaving the rest for the daemon and other programs."""
    return get_memory_bytes() * 7 // 8
