"""The baseline of the transfers in `bench exec`: rsync to a real sshd on loopback, the same command there, and back."""

import os
import shlex
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

from support.ssh_server import serve_ssh

DROP_FIRST_BYTE: Final = 'tail -c +2 "$1" >"out/${1##*/}"'
"""The command for each file. The result of a plain copy would not have to travel back to a content-addressed store."""


def can_run_rsync_over_ssh() -> bool:
    """The server switches to the user nobody, which requires root."""
    return os.geteuid() == 0 and all(map(shutil.which, ("rsync", "ssh", "sshd")))


@contextmanager
def serve_round_trips() -> Iterator[str]:
    """Yield a script that sends `in/` to the server, runs the command on each file there, and fetches `out/`."""
    with tempfile.TemporaryDirectory(prefix="coterie-bench-") as name:
        top = Path(name)
        top.chmod(0o755)
        with serve_ssh(top / "server", 'eval "$SSH_ORIGINAL_COMMAND"') as server:
            address = urlsplit(server.url)
            (top / "key").touch(0o600)
            (top / "key").write_text(server.private_key)
            (top / "known_hosts").write_text(server.known_hosts)
            (top / "config").write_text(f"""
                HostName {address.hostname}
                Port {address.port}
                User {address.username}
                IdentityFile {top}/key
                IdentitiesOnly yes
                UserKnownHostsFile {top}/known_hosts
                BatchMode yes
            """)
            ssh = f"ssh -F {top}/config"
            rsync = shlex.join(["rsync", "-a", "-e", ssh, f"--rsync-path={shutil.which('rsync')}"])
            work = f"mkdir out && ls in/* | xargs -P2 -n1 sh -c {shlex.quote(DROP_FIRST_BYTE)} sh"
            yield f"""
                {rsync} in worker:
                {ssh} worker {shlex.quote(work)}
                {rsync} worker:out .
                rm -r {top}/server/in {top}/server/out
            """
