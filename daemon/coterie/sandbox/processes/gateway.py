"""The process that gives one job a network of its own, and with it the way outside and single ports of this machine.

slirp4netns(1) passes on what leaves the job's network namespace, with the rights of an ordinary user. This process
passes on connections to ports of 127.0.0.1, for services and for what Coterie itself offers the job. Both end with the
supervisor, and are in the job's control groups.

The supervisor sends descriptors: first its namespaces of users and of the network, which is answered with `connected`
or with what went wrong; then sockets that listen in its network, each with the number of its port.
"""

import marshal
import os
import select
import socket
import subprocess
import threading

from coterie.sandbox.processes.landlock import lock_in
from coterie.sandbox.processes.system_calls import CLONE_NEWNS, MS_PRIVATE, MS_REC, mount, unshare

READY_S_MAX = 10
CONNECTIONS_MAX = 400
"""The connections at a time; more have to wait. Each takes two of the 1024 files that a process may open."""
_TUNNEL = "/dev/net/tun"
_MESSAGE_BYTES_MAX = 4096
_PIECE_BYTES = 256 * 1024


def serve(channel: int, program: str, shown: list[str], hidden: list[str]) -> None:
    """Serves the supervisor at the other end of a channel until that closes."""
    supervisor = socket.socket(fileno=channel)
    message, places, _, _ = socket.recv_fds(supervisor, _MESSAGE_BYTES_MAX, 2)
    if not message:
        return
    running, said = _start(program, places, shown, hidden)
    supervisor.send(said.encode())
    room = threading.BoundedSemaphore(CONNECTIONS_MAX)
    while running:
        message, listeners, _, _ = socket.recv_fds(supervisor, _MESSAGE_BYTES_MAX, 1)
        if not message:
            return
        work = socket.socket(fileno=listeners[0]), marshal.loads(message), room
        threading.Thread(target=_accept, args=work, daemon=True).start()


def _start(program: str, places: list[int], shown: list[str], hidden: list[str]) -> tuple[bool, str]:
    """Starts slirp4netns; tells whether it works, and what to answer."""
    users, network = places
    options = ["--configure", "--mtu=65520", "--enable-ipv6", "--disable-host-loopback", "--enable-seccomp"]
    if os.geteuid() == 0:
        options += ["--enable-sandbox"]  # for which it has to be root
        _leave_mounts()
    else:
        options += [f"--userns-path=/proc/self/fd/{users}"]
        _hide_files(shown, hidden)
    ready, their_ready = os.pipe()
    errors, their_errors = os.pipe()
    their_exit, _ = os.pipe()  # that closes with this process, and so ends the other
    given = (users, network, their_ready, their_exit)
    subprocess.Popen(
        [
            *(program, *options, f"--ready-fd={their_ready}", f"--exit-fd={their_exit}"),
            *("--netns-type=path", f"/proc/self/fd/{network}", "tap0"),
        ],
        env={},
        stdout=subprocess.DEVNULL,
        stderr=their_errors,
        pass_fds=given,
        restore_signals=False,  # it may complain when nobody reads that any more
    )
    for descriptor in (*given, their_errors):
        os.close(descriptor)
    if not select.select([ready], [], [], READY_S_MAX)[0]:
        return False, f"it is not ready after {READY_S_MAX} s"
    if os.read(ready, 1):
        os.close(errors)  # or it would stop once that is full
        return True, "connected"
    lines = os.read(errors, _MESSAGE_BYTES_MAX).decode("utf-8", "replace").splitlines()
    return False, "; ".join(line for line in lines if not line.startswith("WARNING")) or "it ended without a word"


def _leave_mounts() -> None:
    """Gives slirp4netns mounts of its own: else its unmounts would reach the machine, where mounts are shared."""
    unshare(CLONE_NEWNS)
    mount("", "/", MS_REC | MS_PRIVATE)


def _hide_files(shown: list[str], hidden: list[str]) -> None:
    """Steps speak to slirp4netns, which has the rights of this user: it sees no more of the machine than they do."""
    try:
        lock_in([_TUNNEL], shown, hidden)
    except OSError:
        return  # a kernel without Landlock


def _accept(listener: socket.socket, port: int, room: threading.BoundedSemaphore) -> None:
    while True:
        room.acquire()
        client, _ = listener.accept()
        threading.Thread(target=_connect, args=(client, port, room), daemon=True).start()


def _connect(client: socket.socket, port: int, room: threading.BoundedSemaphore) -> None:
    """Passes on one connection, both ways, to its end."""
    try:
        with client, socket.create_connection(("127.0.0.1", port)) as server:
            upwards = threading.Thread(target=_copy, args=(client, server), daemon=True)
            upwards.start()
            _copy(server, client)
            upwards.join()
    except OSError:
        return  # nobody listens there; the client sees its connection close
    finally:
        room.release()


def _copy(source: socket.socket, target: socket.socket) -> None:
    """Copies until the source has no more to say, or either is gone: then the other learns of it."""
    try:
        while piece := source.recv(_PIECE_BYTES):
            target.sendall(piece)
        target.shutdown(socket.SHUT_WR)
    except OSError:
        for each in (source, target):
            _hang_up(each)


def _hang_up(connection: socket.socket) -> None:
    try:
        connection.shutdown(socket.SHUT_RDWR)
    except OSError:
        return  # it is gone already
