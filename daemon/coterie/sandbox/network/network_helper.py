"""The network helper process, which connects a job's private network to the outside and to selected host ports.

slirp4netns(1) forwards traffic that leaves the job's network namespace, without needing privileges. This process
proxies connections to ports on the host's 127.0.0.1, for service containers and for the servers that Coterie provides
to the job. It also maintains either the firewall of the strict sandbox or the diversion to the machine's ports. Both
processes are in the job's cgroups and exit with the supervisor.

The supervisor first sends descriptors for its user and network namespaces, followed by the sockets for the diversion.
Its second message says that the job is starting. The only reply, to the second message, is ACTIVE_REPLY or an error
message. The supervisor then sends sockets that listen in the job's network, each with the host port to forward to.
"""

import errno
import marshal
import os
import select
import socket
import struct
import subprocess
import threading
from collections.abc import Callable
from functools import partial

from coterie.sandbox.network.firewall import Firewall
from coterie.sandbox.network.job_rules import JobRules
from coterie.sandbox.network.machine_ports import MachinePorts
from coterie.sandbox.network.network_config import ACTIVE_REPLY, INTERFACE, TUN_DEVICE, FirewallConfig
from coterie.sandbox.network.socket_copy import copy_until_eof
from coterie.sandbox.processes.landlock import apply_landlock
from coterie.sandbox.processes.system_calls import CLONE_NEWNS, MS_REC, MS_SLAVE, mount, unshare

READY_S_MAX = 10
CONNECTIONS_MAX = 400
"""The limit on concurrent connections. Additional connections wait.

Each connection uses two of the process's 1024 file descriptors.
"""
_MESSAGE_BYTES_MAX = 4096
_DESCRIPTORS_MAX = 5
_RESET_ON_CLOSE = struct.pack("ii", 1, 0)  # SO_LINGER without a timeout
Connector = Callable[[socket.socket], socket.socket]
"""Returns the connection on the host for a client in the job. Raises OSError on failure."""


def serve(
    channel: int,
    program: str,
    shown: list[str],
    hidden: list[str],
    firewall_config: FirewallConfig | None,
    divert_program: str | None,
) -> None:
    """Serve the supervisor on `channel` until it disconnects."""
    supervisor = socket.socket(fileno=channel)
    message, descriptors, _, _ = socket.recv_fds(supervisor, _MESSAGE_BYTES_MAX, _DESCRIPTORS_MAX)
    if not message:
        return
    namespaces, listeners = descriptors[:2], list[tuple[socket.socket, Connector]]()
    rules: Firewall | MachinePorts | None = None
    slirp: subprocess.Popen[bytes] | OSError
    try:
        if firewall_config:
            rules = Firewall(JobRules(firewall_config[0], namespaces), firewall_config[1])
        elif divert_program:
            job_kernel, *diverted = (socket.socket(fileno=descriptor) for descriptor in descriptors[2:])
            families: list[int] = [listener.family for listener in diverted]
            rules = MachinePorts(JobRules(divert_program, namespaces), job_kernel, families)
            listeners = [(listener, partial(_connect_diverted, rules)) for listener in diverted]
        slirp = _start_slirp(program, namespaces, shown, hidden, rules)
    except OSError as error:
        slirp = error  # the supervisor reads no reply before its job starts
    slots, started = threading.BoundedSemaphore(CONNECTIONS_MAX), threading.Event()
    for listener, connect in listeners:
        _start_thread(partial(_accept, listener, connect, slots))
    if rules:
        _start_thread(partial(_follow_changes, rules, started))
    try:
        if not supervisor.recv(_MESSAGE_BYTES_MAX):
            return
        if isinstance(slirp, OSError):
            raise slirp
        if slirp.poll() is not None:
            raise OSError(errno.ESRCH, "it has exited")
        if rules:
            rules.update()
        supervisor.send(ACTIVE_REPLY)
    except (BrokenPipeError, ConnectionResetError):
        return  # a spare supervisor was discarded
    except OSError as error:
        supervisor.send(str(error.strerror).encode())
        return
    started.set()
    while True:
        message, descriptors, _, _ = socket.recv_fds(supervisor, _MESSAGE_BYTES_MAX, 1)
        if not message:
            slirp.kill()
            slirp.wait()
            return
        connect = partial(_connect_to_port, marshal.loads(message))
        _start_thread(partial(_accept, socket.socket(fileno=descriptors[0]), connect, slots))


def _start_thread(function: Callable[[], None]) -> None:
    threading.Thread(target=function, daemon=True).start()


def _follow_changes(rules: Firewall | MachinePorts, started: threading.Event) -> None:
    started.wait()  # a spare supervisor can be idle for days
    rules.follow_changes()


def _start_slirp(
    program: str, namespaces: list[int], shown: list[str], hidden: list[str], rules: Firewall | MachinePorts | None
) -> "subprocess.Popen[bytes]":
    """Start slirp4netns, install the rules meanwhile, and wait until it is ready. Raise OSError on failure."""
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
    process = subprocess.Popen(
        [
            *(program, *options, f"--ready-fd={ready_writer}", f"--exit-fd={exit_reader}"),
            *("--netns-type=path", f"/proc/self/fd/{net_namespace}", INTERFACE),
        ],
        env={},
        stdout=subprocess.DEVNULL,
        stderr=errors_writer,
        pass_fds=inherited,
        restore_signals=False,  # slirp4netns may write to stderr after the pipe is closed
    )
    for descriptor in (*inherited, errors_writer):
        os.close(descriptor)
    if rules:
        rules.update()
    if not select.select([ready], [], [], READY_S_MAX)[0]:
        raise OSError(errno.ETIMEDOUT, f"not ready after {READY_S_MAX} s")
    if os.read(ready, 1):
        os.close(errors)  # otherwise slirp4netns would block when the pipe is full
        return process
    lines = os.read(errors, _MESSAGE_BYTES_MAX).decode("utf-8", "replace").splitlines()
    reason = "; ".join(line for line in lines if not line.startswith("WARNING"))
    raise OSError(errno.ENETUNREACH, reason or "exited without an error message")


def _unshare_mounts() -> None:
    """Enter a new mount namespace, so that unmounts by slirp4netns do not propagate to the host."""
    unshare(CLONE_NEWNS)
    mount("", "/", MS_REC | MS_SLAVE)  # a private copy would keep the file systems that the host unmounts busy


def _hide_files(shown: list[str], hidden: list[str]) -> None:
    """Restrict slirp4netns to the files that steps can see, because it runs as this user and handles job traffic."""
    try:
        apply_landlock([TUN_DEVICE], shown, hidden)
    except OSError:
        return  # the kernel does not support Landlock


def _connect(address: str, port: int) -> socket.socket:
    """Connect to an IP address. `create_connection` imports a codec, which `_hide_files` can make unreadable."""
    connection = socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET)
    try:
        connection.connect((address, port))
    except OSError:
        connection.close()
        raise
    return connection


def _connect_to_port(port: int, _: socket.socket) -> socket.socket:
    return _connect("127.0.0.1", port)


def _connect_diverted(ports: MachinePorts, client: socket.socket) -> socket.socket:
    """Connect to the address that the client asked for, or else to the same port at the other loopback address."""
    address, port = client.getsockname()[:2]
    if ports.is_used_by_job(port):
        ports.update()
        raise ConnectionRefusedError
    try:
        return _connect(address, port)
    except OSError:  # the client believes that it is connected, so it will not try the other address itself
        return _connect("::1" if client.family == socket.AF_INET else "127.0.0.1", port)


def _accept(listener: socket.socket, connect: Connector, slots: threading.BoundedSemaphore) -> None:
    while True:
        slots.acquire()
        client, _ = listener.accept()
        threading.Thread(target=_proxy_connection, args=(client, connect, slots), daemon=True).start()


def _proxy_connection(client: socket.socket, connect: Connector, slots: threading.BoundedSemaphore) -> None:
    """Proxy one connection in both directions until it closes."""
    try:
        with connect(client) as server:
            for connection in (client, server):
                connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            upstream = threading.Thread(target=copy_until_eof, args=(client, server), daemon=True)
            upstream.start()
            copy_until_eof(server, client)
            upstream.join()
    except OSError:  # nothing listens on the port
        client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET_ON_CLOSE)
    finally:
        client.close()
        slots.release()
