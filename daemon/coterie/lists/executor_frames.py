"""The frames between a pilot and its executor. See `records.py` for their encoding.

The executor connects to the socket in SOCKET_VARIABLE once for control, and once more for each lane. The value of each
frame is an object with a `type`. Executors import this module, so it depends only on the standard library.
"""

from enum import IntEnum, StrEnum
from typing import Final

SOCKET_VARIABLE: Final = "COTERIE_PILOT_SOCKET"
SETTINGS_VARIABLE: Final = "COTERIE_PILOT"
"""A JSON object with the `list_version`, the `part_bytes` of a blob, the `memory` limit of a try, whether
the pilot `is_serial`, the best `separation`, and among how many `items_at_once` the job's CPUs are divided."""
INLINE_BYTES_MAX: Final = 1024**2
INLINE_FILES_MAX: Final = 100
"""A larger output travels as an archive."""
GIVE_BACK_S: Final = 0.3
"""A lease that has taken this long starts no further try, because another lane may be free."""
LEASE_BYTES_MAX: Final = 4 * INLINE_BYTES_MAX
"""Nor does one that has returned this much."""
RETRY_ERROR_CHARS_MAX: Final = 1000


class Separation(IntEnum):
    """How the tries of a pilot are kept apart, from the cheapest way on. See `coterie.tries.trees`."""

    MOUNTS = 0
    SHARED = 1
    COPIES = 2


class ToExecutor(StrEnum):
    OPEN_LANE = "open-lane"
    """For control: connect for the `lane` with this number."""
    LEASE = "lease"
    """Has the fields of a `Lease`, and `stops_at_failure`. Its bytes are the items."""
    INPUT = "input"
    """These follow a lease, with the pieces of its items' small files in order."""
    FILLED = "filled"
    """The answer to `FILL`."""

    STORED = "stored"
    """Answers STORE with the `blob`, and with its `size`, which is less if the file has ended early."""


class FromExecutor(StrEnum):
    READY = "ready"
    """For control: the set-up has succeeded. It can say that the executor `is_serial`."""
    UNABLE = "unable"
    """The set-up has failed, or the command cannot be started. It has a `reason`."""
    STRAYED = "strayed"
    """A try may have seen the wrong files. It gets no verdict, and the next pilot must not use this `separation`."""
    STORE = "store"
    """Passes a file, and asks for a blob with `size` bytes from its `offset`."""
    ARCHIVED = "archived"
    """The `rows` of one result, which name stored blobs. Its bytes are the inline output, if any."""
    ENDED = "ended"
    """The try of `position` has ended, and `has_failed` or not. Its `row` and output are here if they are small.

    A failed try can have asked for `pause_s`, chosen the `delay_s` of its retry and an `error` for that to
    read, or said that it `is_final`. Unless the frame names the further source files that were `opened`, those are
    unknown.
    """
    FILL = "fill"
    """Carries the descriptor of an empty file, into which the pilot writes the large input of `position`."""
    SLOW = "slow"
    """The try of `position` is still running, and no later one of its lease will start."""
    NOTICE = "notice"
    """A warning for the user, with a `topic` and a `text`."""
    DONE = "done"
    """The lane is ready for its next lease."""
