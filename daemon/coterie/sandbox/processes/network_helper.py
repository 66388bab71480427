"""The network helper process, which connects a job's private network to the outside and to selected host ports.

slirp4netns(1) forwards traffic that leaves the job's network namespace, without needing privileges. This process
proxies connections to ports on the host's 127.0.0.1, for service containers and for the servers that Coterie provides
to the job. In the strict sandbox, it also maintains the firewall. Both processes are in the job's cgroups and exit with
the supervisor.

The supervisor first sends descriptors for its user and network namespaces. The reply is `connected` or an error
message. The supervisor then sends sockets that listen in the job's network, each with the host port to forward to.
"""

import marshal
import os
import select
import socket
import subprocess
import threading

from coterie.sandbox.processes.firewall import Firewall
from coterie.sandbox.processes.landlock import apply_landlock
from coterie.sandbox.processes.network_config import TUN_DEVICE, FirewallConfig
from coterie.sandbox.processes.system_calls import CLONE_NEWNS, MS_PRIVATE, MS_REC, mount, unshare

READY_S_MAX = 10
CONNECTIONS_MAX = 400
"""The limit on concurrent connections. Additional connections wait.

Each connection uses two of the process's 1024 file descriptors.
"""
_MESSAGE_BYTES_MAX = 4096
_CHUNK_BYTES = 256 * 1024


def serve(
    channel: int, program: str, shown: list[str], hidden: list[str], firewall_config: FirewallConfig | None
) -> None:
    """Serve the supervisor on `channel` until it disconnects."""
    supervisor = socket.socket(fileno=channel)
    message, namespaces, _, _ = socket.recv_fds(supervisor, _MESSAGE_BYTES_MAX, 2)
    if not message:
        return
    try:
        firewall = Firewall(*firewall_config, namespaces) if firewall_config else None
        if firewall:
            firewall.update()
    except OSError as error:
        supervisor.send(f"cannot set up the firewall: {error.strerror}".encode())
        return
    running, reply = _start_slirp(program, namespaces, shown, hidden)
    if firewall:
        threading.Thread(target=firewall.follow_changes, daemon=True).start()
    supervisor.send(reply.encode())
    slots = threading.BoundedSemaphore(CONNECTIONS_MAX)
    while running:
        message, listeners, _, _ = socket.recv_fds(supervisor, _MESSAGE_BYTES_MAX, 1)
        if not message:
            return
        arguments = socket.socket(fileno=listeners[0]), marshal.loads(message), slots
        threading.Thread(target=_accept, args=arguments, daemon=True).start()


def _start_slirp(program: str, namespaces: list[int], shown: list[str], hidden: list[str]) -> tuple[bool, str]:
    """Start slirp4netns. Return whether it is running, and the reply for the supervisor."""
    user_namespace, net_namespace = namespaces
    options = ["--configure", "--mtu=65520", "--enable-ipv6", "--disable-host-loopback", "--enable-seccomp"]
    if os.geteuid() == 0:
        options += ["--enable-sandbox"]  # requires root
        _unshare_mounts()
    else:
        options += [f"--userns-path=/proc/self/fd/{user_namespace}"]
        _hide_files(shown, hidden)
    ready, ready_writer = os.pipe()
    errors, errors_writer = os.pipe()
    exit_reader, _ = os.pipe()  # closes when this process exits, which stops slirp4netns
    inherited = (user_namespace, net_namespace, ready_writer, exit_reader)
    subprocess.Popen(
        [
            *(program, *options, f"--ready-fd={ready_writer}", f"--exit-fd={exit_reader}"),
            *("--netns-type=path", f"/proc/self/fd/{net_namespace}", "tap0"),
        ],
        env={},
        stdout=subprocess.DEVNULL,
        stderr=errors_writer,
        pass_fds=inherited,
        restore_signals=False,  # slirp4netns may write to stderr after the pipe is closed
    )
    for descriptor in (*inherited, errors_writer):
        os.close(descriptor)
    if not select.select([ready], [], [], READY_S_MAX)[0]:
        return False, f"not ready after {READY_S_MAX} s"
    if os.read(ready, 1):
        os.close(errors)  # otherwise slirp4netns would block when the pipe is full
        return True, "connected"
    lines = os.read(errors, _MESSAGE_BYTES_MAX).decode("utf-8", "replace").splitlines()
    return False, "; ".join(
        line for line in lines if not line.startswith("WARNING")
    ) or "exited without an error message"


def _unshare_mounts() -> None:
    """Enter a private mount namespace, so that unmounts by slirp4netns do not propagate to the host."""
    unshare(CLONE_NEWNS)
    mount("", "/", MS_REC | MS_PRIVATE)


def _hide_files(shown: list[str], hidden: list[str]) -> None:
    """Restrict slirp4netns to the files that steps can see, because it runs as this user and handles job traffic."""
    try:
        apply_landlock([TUN_DEVICE], shown, hidden)
    except OSError:
        return  # the kernel does not support Landlock


def _accept(listener: socket.socket, port: int, slots: threading.BoundedSemaphore) -> None:
    while True:
        slots.acquire()
        client, _ = listener.accept()
        threading.Thread(target=_proxy_connection, args=(client, port, slots), daemon=True).start()


def _proxy_connection(client: socket.socket, port: int, slots: threading.BoundedSemaphore) -> None:
    """Proxy one connection in both directions until it closes."""
    try:
        with client, socket.create_connection(("127.0.0.1", port)) as server:
            upstream = threading.Thread(target=_copy, args=(client, server), daemon=True)
            upstream.start()
            _copy(server, client)
            upstream.join()
    except OSError:
        return  # nothing listens on the port; the client sees its connection close
    finally:
        slots.release()


def _copy(source: socket.socket, target: socket.socket) -> None:
    """Copy data until EOF. If either socket fails, shut down both."""
    try:
        while chunk := source.recv(_CHUNK_BYTES):
            target.sendall(chunk)
        target.shutdown(socket.SHUT_WR)
    except OSError:
        for connection in (source, target):
            _shut_down(connection)


def _shut_down(connection: socket.socket) -> None:
    try:
        connection.shutdown(socket.SHUT_RDWR)
    except OSError:
        return  # already disconnected
