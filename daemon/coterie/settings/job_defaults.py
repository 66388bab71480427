"""Default resource limits for jobs."""

from typing import Final

JOB_PROCESSES: Final = 4096
JOB_FILES: Final = 65_536
ACTION_URL: Final = "https://github.com"
