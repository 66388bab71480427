"""A link with delay and packet loss: a process that forwards frames between TAP devices in two namespaces.

`tc netem` does the same, but many kernels are built without it.
"""

import ctypes
import fcntl
import os
import random
import selectors
import struct
import subprocess
import sys
import time
from collections import deque
from contextlib import suppress
from pathlib import Path
from types import TracebackType
from typing import Final, Self

_CLONE_NEWNET: Final = 0x40000000
_TUNSETIFF: Final = 0x400454CA
_IFF_TAP_NO_PI: Final = 0x0002 | 0x1000
FRAME_BYTES_MAX: Final = 65536
IN_FLIGHT_MAX: Final = 10_000
READY: Final = "ready"

End = tuple[str, str]
"""A namespace name and a device name."""


class SlowLink:
    """A context manager that connects the two devices."""

    def __init__(self, one: End, other: End, delay_s: float, loss: float, seed: int = 1) -> None:
        self._command = [sys.executable, __file__, *one, *other, str(delay_s), str(loss), str(seed)]

    def __enter__(self) -> Self:
        self._process = subprocess.Popen(self._command, stdout=subprocess.PIPE, text=True)
        assert self._process.stdout is not None
        assert self._process.stdout.readline().strip() == READY, "the link did not come up"
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._process.kill()
        self._process.communicate()


def _open_tap(end: End) -> int:
    """Create a TAP device in its namespace and return the descriptor. Closing it removes the device."""
    namespace, name = end
    with Path(f"/run/netns/{namespace}").open() as namespace_file:
        if ctypes.CDLL(None, use_errno=True).setns(namespace_file.fileno(), _CLONE_NEWNET) != 0:
            raise OSError(ctypes.get_errno(), f"cannot enter {namespace}")
    tap = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
    fcntl.ioctl(tap, _TUNSETIFF, struct.pack("16sH22x", name.encode(), _IFF_TAP_NO_PI))
    return tap


def _forward_frames(ends: tuple[int, int], delay_s: float, loss: float, rng: random.Random) -> None:
    """Forward frames between the two ends forever, each delayed by `delay_s`."""
    in_flight: deque[tuple[float, int, bytes]] = deque()
    selector = selectors.DefaultSelector()
    for source, target in (ends, ends[::-1]):
        selector.register(source, selectors.EVENT_READ, target)
    while True:
        wait_s = max(0.0, in_flight[0][0] - time.monotonic()) if in_flight else None
        for key, _ in selector.select(wait_s):
            frame = os.read(key.fd, FRAME_BYTES_MAX)
            if rng.random() >= loss and len(in_flight) < IN_FLIGHT_MAX:
                in_flight.append((time.monotonic() + delay_s, key.data, frame))
        while in_flight and in_flight[0][0] <= time.monotonic():
            _, target, frame = in_flight.popleft()
            with suppress(OSError):  # The device is down or its queue is full, so the frame is dropped.
                os.write(target, frame)


def _main(one_space: str, one: str, other_space: str, other: str, delay_s: str, loss: str, seed: str) -> None:
    ends = _open_tap((one_space, one)), _open_tap((other_space, other))
    print(READY, flush=True)  # Signals the parent process.
    _forward_frames(ends, float(delay_s), float(loss), random.Random(int(seed)))


if __name__ == "__main__":
    _main(*sys.argv[1:])
