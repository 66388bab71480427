"""A real sshd on the loopback interface, which runs as nobody and accepts one key for one script. Requires root."""

import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from support.ordinary_user import NOBODY
from support.tools import require_tool


@dataclass
class SshServer:
    url: str
    private_key: str
    known_hosts: str


@contextmanager
def serve_ssh(directory: Path, script: str) -> Iterator[SshServer]:
    """`script` runs in `directory` for each login, with the client's command in SSH_ORIGINAL_COMMAND."""
    directory.mkdir()
    for name in ("host", "client"):
        subprocess.run([require_tool("ssh-keygen"), "-qt", "ed25519", "-N", "", "-f", directory / name], check=True)
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    (directory / "script").write_text(script)
    (directory / "passwd").write_text(f"deploy:x:{NOBODY}:{NOBODY}::{directory}:/bin/sh\n")
    (directory / "config").write_text(f"""
        ListenAddress 127.0.0.1:{port}
        HostKey {directory}/host
        AuthorizedKeysFile {directory}/client.pub
        AuthenticationMethods publickey
        ForceCommand /bin/sh script
        DisableForwarding yes
        StrictModes no
        PidFile none
    """)
    subprocess.run(["chown", "-R", f"{NOBODY}:{NOBODY}", directory], check=True)
    # nobody has no shell, so the server gets its own password database in a private mount namespace.
    command = ["unshare", "--mount", "sh", "-c", 'mount --bind passwd /etc/passwd && exec "$@"', "sh"]
    command += ["setpriv", f"--reuid={NOBODY}", f"--regid={NOBODY}", "--clear-groups"]
    command += [require_tool("sshd"), "-De", "-f", directory / "config"]
    with subprocess.Popen(command, cwd=directory, stderr=subprocess.PIPE, text=True) as process:
        try:
            assert "listening" in (line := process.stderr.readline()), line
            known_hosts = f"[127.0.0.1]:{port} {(directory / 'host.pub').read_text()}"
            yield SshServer(f"ssh://deploy@127.0.0.1:{port}", (directory / "client").read_text(), known_hosts)
        finally:
            process.kill()
