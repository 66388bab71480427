"""Forwards a local socket to the control socket of another machine, over one SSH connection for each process."""

import atexit
import shlex
import shutil
import subprocess
import tempfile
import threading
from functools import cache
from pathlib import Path
from typing import Final

from coterie.system.locations import SOCKET_NAME, SYSTEM_SOCKET, RemoteSocket
from coterie.system.ssh import CONNECT_S_MAX, MARK, RemoteShell, SshFailed

_DEFAULT_SOCKETS: Final = (
    "\"$(sed -n 's/^socket:[[:space:]]*[\"'\\'']*\\([^\"'\\'']*\\).*/\\1/p' "
    '"${XDG_CONFIG_HOME:-$HOME/.config}/coterie/coterie.yaml" /etc/coterie/coterie.yaml 2>/dev/null | head -n 1)"',
    f'"${{XDG_RUNTIME_DIR:-/run/user/$(id -u)}}/coterie/{SOCKET_NAME}"',
    f'"${{XDG_STATE_HOME:-$HOME/.local/state}}/coterie/{SOCKET_NAME}"',
    str(SYSTEM_SOCKET),
)
"""Shell words for `list_client_sockets`. The machine may have neither Python nor `coterie` on its PATH."""
_FIND_SOCKET: Final = """\
found=
for path in {candidates}; do
    case $path in "~/"*) path=$HOME/${{path#??}};; esac
    [ -z "$found" ] && [ -S "$path" ] && found=$path
done
[ -z "$found" ] || [ -w "$found" ] || found="denied $found"
printf '%s\\n' "{mark}$found"
"""
_LOSS_NOTICE_S: Final = 0.5


class Tunnel:
    """Opens its connection on first use, and again after a loss. It is thread-safe. The methods raise SshFailed."""

    def __init__(self, remote: RemoteSocket) -> None:
        self._remote = remote
        self._lock = threading.Lock()
        self._shell: RemoteShell | None = None
        self._directory = Path()

    def open(self) -> Path:
        """Return the local socket."""
        with self._lock:
            if self._shell is None or not self._shell.is_open:
                self.close()
                try:
                    self._connect()
                except BaseException:  # Ctrl-C must not leave ssh running either
                    self.close()
                    raise
            return self._directory / SOCKET_NAME

    def _connect(self) -> None:
        self._directory = Path(tempfile.mkdtemp(prefix="coterie-ssh-", dir="/tmp"))  # TMPDIR can be too long
        destination = self._remote.destination
        shell = self._shell = RemoteShell(destination)
        shell.open("ControlMaster=yes", f"ControlPath={self._directory}/master")
        candidates = " ".join(('"$COTERIE_SOCKET"', *_DEFAULT_SOCKETS))
        if self._remote.path:
            candidates = shlex.quote(self._remote.path)
        shell.send(_FIND_SOCKET.format(candidates=candidates, mark=MARK).encode())
        path = shell.receive()
        if not path:
            raise SshFailed(f"no daemon is running on {destination}", f"run: coterie peer add {destination}")
        if path.startswith("denied "):
            hint = "run there: sudo usermod -aG coterie $USER"
            raise SshFailed(f"permission {path.replace(' ', ' for the socket ', 1)} on {destination}", hint)
        self._forward(f"{self._directory / SOCKET_NAME}:{path}")

    def forward_port(self, port: int) -> None:
        """Forward a port on the loopback interface to the same port of the machine."""
        self.open()
        self._forward(f"127.0.0.1:{port}:127.0.0.1:{port}")

    def _forward(self, specification: str) -> None:
        command = ["ssh", "-F/dev/null", f"-S{self._directory}/master", "-Oforward", f"-L{specification}", "master"]
        ended = subprocess.run(
            command, stdin=subprocess.DEVNULL, capture_output=True, timeout=CONNECT_S_MAX, check=False
        )
        if ended.returncode:
            cause = ended.stderr.decode(errors="replace").strip().partition("\n")[0]
            raise SshFailed(f"ssh cannot forward {specification}: {cause}", "stop the program that uses that address")

    def wait(self) -> SshFailed:
        """Wait until the connection is lost."""
        assert self._shell is not None, "it has been opened"
        while True:
            try:
                self._shell.receive()
            except SshFailed as error:
                return error

    def explain_failure(self) -> SshFailed | None:
        """Return the error of SSH, if that is why a request has got no complete response."""
        with self._lock:
            shell = self._shell
            if shell is None:
                return None
            if shell.wait_for_end(_LOSS_NOTICE_S):
                return shell.build_error()
            cause = shell.read_last_error()
            if "open failed" not in cause:
                return None
            self.close()  # a daemon that starts again can have another socket
            hint = "start it, and check that sshd allows the forwarding of sockets (AllowStreamLocalForwarding)"
            return SshFailed(f"cannot reach the daemon on {self._remote.destination}: {cause}", hint)

    def close(self) -> None:
        if self._shell is not None:
            self._shell.close()
            self._shell = None
        if self._directory != Path():
            shutil.rmtree(self._directory, ignore_errors=True)


@cache
def get_tunnel(remote: RemoteSocket) -> Tunnel:
    tunnel = Tunnel(remote)
    atexit.register(tunnel.close)
    return tunnel
