"""Starts `coterie` commands from a fork server that has already imported everything, since imports dominate test time.

The server (`python preloaded.py PATH`) accepts one connection per command. The client sends the arguments, environment,
working directory and file descriptors. The server replies with the pid and, later, the exit code.
"""

import atexit
import gc
import json
import os
import random
import runpy
import selectors
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Mapping, Sequence
from functools import cache
from importlib import import_module
from pathlib import Path
from typing import NoReturn
from unittest.mock import Mock

import click

from coterie.sandbox.processes.system_calls import CLONE_NEWNET, enter_namespace

STDIO_COUNT = 3
PRELOADED_MODULES = ("anyio._backends._trio", "coterie.app.app", "pydantic.v1", "rich.console", "rich.table")


class ForkedCommand:
    """A running command, with the subset of the `subprocess.Popen` interface that tests use.

    `network` names a namespace of `ip netns`. By default, the command runs in the calling thread's network namespace.
    """

    def __init__(
        self,
        arguments: Sequence[str],
        env: Mapping[str, str],
        stdout: int,
        stderr: int,
        network: str = "",
        cwd: Path | None = None,
    ) -> None:
        self.returncode: int | None = None
        self._server = _connect()
        network = f"/run/netns/{network}" if network else "/proc/thread-self/ns/net"
        request = json.dumps({"arguments": arguments, "env": dict(env), "cwd": str(cwd or Path.cwd())}).encode()
        with open(os.devnull, "rb") as stdin, open(network, "rb") as namespace:
            files = [stdin.fileno(), stdout, stderr, namespace.fileno()]
            socket.send_fds(self._server, [len(request).to_bytes(4, "big")], files)
        self._server.sendall(request)
        self.pid = int.from_bytes(_receive(self._server, 4), "big")

    def wait(self, timeout: float | None = None) -> int:
        """Wait for the command and return its exit code, or the negated signal number if it was killed."""
        if self.returncode is None:
            self._server.settimeout(timeout)
            try:
                code = _receive(self._server, 4)
            except (TimeoutError, BlockingIOError):
                raise subprocess.TimeoutExpired(str(self.pid), timeout or 0) from None
            self.returncode = int.from_bytes(code, "big", signed=True)
            self._server.close()
        return self.returncode

    def poll(self) -> int | None:
        """Return the exit code, or None if the command is still running."""
        try:
            return self.wait(0)
        except subprocess.TimeoutExpired:
            return None

    def send_signal(self, signal_: int) -> None:
        """Send a signal, unless the command has exited."""
        if self.poll() is None:
            os.kill(self.pid, signal_)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)


def _connect() -> socket.socket:
    client = socket.socket(socket.AF_UNIX)
    client.connect(_start_server()[0])
    return client


@cache
def _start_server() -> tuple[str, "subprocess.Popen[bytes]"]:
    """Start this process's fork server and return its socket path and process. The server exits with this process."""
    path = str(Path(tempfile.mkdtemp(prefix="coterie-tests-")) / "s")
    server = subprocess.Popen([sys.executable, __file__, path], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    atexit.register(server.communicate)  # closes its standard input
    assert server.stdout is not None
    assert server.stdout.readline(), "the fork server exited during startup"
    server.wait()
    return path, server


def _receive(connection: socket.socket, length: int) -> bytes:
    data = b""
    while len(data) < length:
        chunk = connection.recv(length - len(data))
        if not chunk:
            raise ConnectionError("the fork server closed the connection")
        data += chunk
    return data


def serve(path: str) -> None:
    """Serve until stdin is closed. This function returns only in the forked children, which then run a command."""
    children: dict[int, socket.socket] = {}
    wakeup_reader, wakeup_writer = socket.socketpair()
    wakeup_writer.setblocking(False)
    signal.set_wakeup_fd(wakeup_writer.fileno())
    signal.signal(signal.SIGCHLD, lambda *_: None)
    listener = socket.socket(socket.AF_UNIX)
    listener.bind(path)
    listener.listen(64)
    print("ready", flush=True)
    with selectors.DefaultSelector() as selector:
        for file in (listener, wakeup_reader, sys.stdin.buffer):
            selector.register(file, selectors.EVENT_READ)
        while True:
            ready = [key.fileobj for key, _ in selector.select()]
            if sys.stdin.buffer in ready:
                os.unlink(path)
                os.rmdir(os.path.dirname(path))
                os._exit(0)
            if wakeup_reader in ready:
                wakeup_reader.recv(4096)
                report_exited_children(children)
            if listener in ready and fork_command(listener.accept()[0], children):
                return


def fork_command(connection: socket.socket, children: dict[int, socket.socket]) -> bool:
    """Fork a child for the request. Return True in the child and False in the server."""
    length, files, _, _ = socket.recv_fds(connection, 4, STDIO_COUNT + 1)
    request = json.loads(_receive(connection, int.from_bytes(length, "big")))
    if child := os.fork():
        for file in files:
            os.close(file)
        children[child] = connection
        connection.sendall(child.to_bytes(4, "big"))
        return False
    prepare_child(request, files)
    return True


def prepare_child(request: Mapping[str, object], files: Sequence[int]) -> None:
    """Replace the server's signal handlers, network, file descriptors and environment with the command's."""
    signal.set_wakeup_fd(-1)
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    *stdio, namespace = files
    if not os.path.samestat(os.fstat(namespace), os.stat("/proc/self/ns/net")):
        enter_namespace(namespace, CLONE_NEWNET)
    for target, file in enumerate(stdio):
        os.dup2(file, target)
    os.closerange(STDIO_COUNT, os.sysconf("SC_OPEN_MAX") if os.sysconf("SC_OPEN_MAX") < 65536 else 65536)
    os.environ.clear()
    os.environ.update(request["env"])
    time.tzset()
    os.chdir(request["cwd"])
    random.seed()
    sys.argv = ["coterie", *request["arguments"]]


def report_exited_children(children: dict[int, socket.socket]) -> None:
    """Reap the exited children and send their exit codes to the clients."""
    while children:
        child, status = os.waitpid(-1, os.WNOHANG)
        if not child:
            return
        with children.pop(child) as connection:
            connection.sendall(os.waitstatus_to_exitcode(status).to_bytes(4, "big", signed=True))


def import_commands(command: click.Command) -> None:
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            import_commands(command.get_command(context, name))


def preload() -> None:
    """Import the daemon and the commands, and the modules that most of them import on demand."""
    from coterie.app.name_servers import patch_dns_resolver
    from coterie.features import iter_features, load_target

    patch_dns_resolver()
    for module in PRELOADED_MODULES:
        import_module(module)
    for package, feature in iter_features():
        if feature.install:
            load_target(f"{package}.{feature.install}")
    import_commands(import_module("coterie.cli.main").coterie)


def fill_caches() -> None:
    """Prepare the routes of the API and load the CA certificates, which every daemon would otherwise do itself."""
    import httpx

    from coterie.api.routes.application import create_api
    from coterie.api.services import ApiExtensions

    create_api(Mock(), Mock(extensions=ApiExtensions()), Mock(), "0").app.openapi()
    httpx.create_ssl_context()


def run_command_and_exit() -> NoReturn:
    """Run the command, and exit as the interpreter does, except that objects are not freed.

    Freeing them would copy most of the server's memory, which takes longer than most commands.
    """
    try:
        runpy.run_module("coterie.cli", run_name="__main__", alter_sys=True)
    except SystemExit as exit_:
        threading._shutdown()
        atexit._run_exitfuncs()
        sys.stdout.flush()
        sys.stderr.flush()
        os._exit(exit_.code)
    raise AssertionError("the command did not exit")


if __name__ == "__main__":
    if os.fork():
        os._exit(0)  # detach, because tests check their process for leaked children
    from route_cache import cache_routes
    from tls_cache import share_tls_contexts

    gc.disable()  # importing creates no garbage
    preload()
    with cache_routes(), share_tls_contexts():
        fill_caches()
        assert len(os.listdir("/proc/self/task")) == 1, "cannot fork safely: the process has started threads"
        gc.freeze()
        gc.enable()
        serve(sys.argv[1])
        run_command_and_exit()
