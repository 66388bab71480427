"""Reports the service's state to systemd with sd_notify(3) datagrams, sent to the socket in NOTIFY_SOCKET."""

import os
import socket
from collections.abc import Callable, MutableMapping
from typing import Final

import structlog
import trio

from coterie.system.stop_times import DAEMON_STOP_S_MAX

log = structlog.get_logger(__name__)

STATUS_CHARS_MAX: Final = 200
PINGS_PER_PERIOD: Final = 2
"""systemd recommends pinging at half the watchdog interval."""


class SystemdNotifier:
    """Sends notifications to the service manager. If there is no service manager, every method does nothing.

    Sending never blocks or raises, so a failed service manager cannot take the daemon down.
    """

    def __init__(self, address: str | None, watchdog_s: float | None = None) -> None:
        self.watchdog_s = watchdog_s
        self._socket: socket.socket | None = None
        if address:
            self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_CLOEXEC)
            self._socket.setblocking(False)
            self._address = f"\0{address[1:]}" if address.startswith("@") else address

    @classmethod
    def from_environment(cls, environ: MutableMapping[str, str] = os.environ) -> "SystemdNotifier":
        """Create a notifier from systemd's environment variables, and unset them so that steps do not inherit them."""
        address = environ.pop("NOTIFY_SOCKET", None)
        microseconds = environ.pop("WATCHDOG_USEC", "")
        watched = environ.pop("WATCHDOG_PID", str(os.getpid())) == str(os.getpid())
        usable = bool(address) and watched and microseconds.isdecimal() and int(microseconds) > 0
        return cls(address, int(microseconds) / 1e6 if usable else None)

    def ready(self, status: str) -> None:
        """Report that the control socket and the network are listening."""
        self._send(f"READY=1\nSTATUS={_format_status(status)}")

    def status(self, status: str) -> None:
        """Set the status line shown by `systemctl status`."""
        self._send(f"STATUS={_format_status(status)}")

    def reloading(self, status: str) -> None:
        """Report that the process will restart itself. Unlike after `stopping`, systemd does not expect it to exit."""
        self._send(f"RELOADING=1\nSTATUS={_format_status(status)}")

    def stopping(self, status: str) -> None:
        """Report that a graceful shutdown has started, and how long it may take. An older unit allows less."""
        self._send(f"STOPPING=1\nEXTEND_TIMEOUT_USEC={DAEMON_STOP_S_MAX * 1e6:.0f}\nSTATUS={_format_status(status)}")

    async def watchdog(self, is_healthy: Callable[[], bool]) -> None:
        """Ping the watchdog whenever `is_healthy()` is true, until cancelled.

        Return immediately if the watchdog is disabled. A blocked event loop also stops the pings, so systemd restarts a
        daemon that is either unhealthy or blocked.
        """
        if self.watchdog_s is None:
            return
        while True:
            if is_healthy():
                self._send("WATCHDOG=1")
            else:
                log.error("peer is unhealthy; skipping the watchdog ping", allowed_s=self.watchdog_s)
            await trio.sleep(self.watchdog_s / PINGS_PER_PERIOD)

    def close(self) -> None:
        if self._socket is not None:
            self._socket.close()
            self._socket = None

    def _send(self, message: str) -> None:
        if self._socket is None:
            return
        try:
            self._socket.sendto(message.encode(), self._address)
        except ConnectionRefusedError:
            log.debug("the service manager is not listening")  # `up --detach` exits once the daemon is ready
        except OSError as error:
            log.warning("cannot notify systemd", message=message.split("\n")[0], reason=str(error))


def _format_status(text: str) -> str:
    return " ".join(text.split())[:STATUS_CHARS_MAX]
