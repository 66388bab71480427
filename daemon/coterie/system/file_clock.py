"""The clock from which Linux takes the times of files."""

import sys
import time
from typing import Final

_CLOCK_REALTIME_COARSE: Final = 5


def read_file_clock_ns() -> int:
    """No file that is written later gets an earlier time. The precise clock is up to a tick ahead of this one."""
    return time.clock_gettime_ns(_CLOCK_REALTIME_COARSE) if sys.platform == "linux" else time.time_ns()
