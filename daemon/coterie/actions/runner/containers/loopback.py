"""Opens a port on the loopback interface of a job's containers, whatever their images and the daemon's privileges.

A socket stays in the network namespace in which it was created. A helper container therefore creates the socket and
passes it to the daemon. The helper's image is empty: it runs the daemon's own Python, mounted read-only.
"""

import os
import socket
import sys
import tarfile
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from typing import Final

import trio

from coterie.actions.runner.containers.engine import EngineFailed
from coterie.actions.runner.containers.factory import ContainerFactory
from coterie.actions.runner.images.layer_extraction import EMPTY_IMAGE
from coterie.actions.runner.images.pulls import find_image
from coterie.actions.runner.steps.step_use import JobStepFailed
from coterie.system.locations import shorten_socket_path

HELPER_S_MAX: Final = 60.0
_LIBRARY_PATHS: Final = ("/usr", "/lib", "/lib64", "/etc/ld.so.cache", "/nix/store")
_HELPER: Final = """
import signal, socket, sys
with socket.create_server(("127.0.0.1", int(sys.argv[1]))) as created, socket.socket(socket.AF_UNIX) as daemon:
    daemon.connect("/socket")
    socket.send_fds(daemon, [b"."], [created.fileno()])
if sys.argv[2] == "--detach":
    signal.pause()
"""


async def listen_in_container(factory: ContainerFactory, container_id: str, port: int) -> trio.SocketListener:
    """Listen on 127.0.0.1 in a running container. Raise JobStepFailed or OSError on failure."""
    _, listener = await _run_helper(factory, ("--network", f"container:{container_id}"), "--rm", port)
    return listener


async def listen_in_new_namespace(
    factory: ContainerFactory, network: Sequence[str], port: int
) -> tuple[str, trio.SocketListener]:
    """Start a container whose network namespace others can join, and listen on 127.0.0.1 in it.

    Return the container's ID. It is removed with the job's other containers. Raise JobStepFailed or OSError on failure.
    """
    return await _run_helper(factory, network, "--detach", port)


async def _run_helper(
    factory: ContainerFactory, network: Sequence[str], mode: str, port: int
) -> tuple[str, trio.SocketListener]:
    await _import_empty_image(factory)
    path = factory.client.allocate_path("socket")
    python, mounted = _locate_python()
    with trio.socket.socket(socket.AF_UNIX) as server, trio.move_on_after(HELPER_S_MAX):
        with shorten_socket_path(path) as address:
            await server.bind(address)
        server.listen()
        path.chmod(0o666)  # the engine may map users, and the directory is private
        container_id = await factory.client.run_checked(
            *("run", mode, *network, "--security-opt", "label=disable"),
            *(word for source in mounted for word in ("--volume", f"{source}:{source}:ro")),
            *("--volume", f"{path}:/socket", *factory.build_enforced_options()),
            *(EMPTY_IMAGE, python, "-I", "-S", "-c", _HELPER, str(port), mode),
        )
        if mode == "--detach":
            await _wait_until_connected(factory, container_id, server)
        connection, _ = await server.accept()
        with connection:
            return container_id, await receive_listener(connection)
    raise TimeoutError(f"the helper container did not respond within {HELPER_S_MAX:g} s")


async def receive_listener(connection: trio.socket.SocketType) -> trio.SocketListener:
    """Receive the helper's socket. Raise JobStepFailed for anything else, which a job can send in its place."""
    _, messages, _, _ = await connection.recvmsg(1, socket.CMSG_LEN(4), socket.MSG_CMSG_CLOEXEC)
    with ExitStack() as rejected, suppress(OSError, ValueError):
        [(_, _, data)] = messages
        [descriptor] = memoryview(data).cast("i")
        rejected.callback(os.close, descriptor)
        received = socket.socket(fileno=descriptor)
        rejected.pop_all()
        rejected.enter_context(received)
        listener = trio.SocketListener(trio.socket.from_stdlib_socket(received))
        rejected.pop_all()
        return listener
    raise JobStepFailed("the helper container did not send a listening socket")


async def _wait_until_connected(factory: ContainerFactory, container_id: str, server: trio.socket.SocketType) -> None:
    """Wait until a detached helper has connected. Raise JobStepFailed if it exits instead."""
    has_exited = False

    async def cancel_on_connection() -> None:
        await trio.lowlevel.wait_readable(server)
        nursery.cancel_scope.cancel()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(cancel_on_connection)
        with suppress(EngineFailed):  # the helper is gone either way
            await factory.client.engine.query("wait", container_id, timeout_s=HELPER_S_MAX)
        has_exited = True
        nursery.cancel_scope.cancel()
    if has_exited:
        raise JobStepFailed("the helper container cannot run the daemon's Python")


def _locate_python() -> tuple[str, list[str]]:
    """Return the interpreter's path, and the paths that it needs."""
    python = os.path.realpath(sys.executable)
    needed = dict.fromkeys((*_LIBRARY_PATHS, sys.base_prefix, os.path.realpath(sys.base_prefix), python))
    return python, list(filter(os.path.exists, needed))


async def _import_empty_image(factory: ContainerFactory) -> None:
    engine = factory.client.engine
    if not await find_image(engine, EMPTY_IMAGE):
        archive = factory.client.allocate_path("image")
        with tarfile.open(archive, "w") as tar:
            tar.addfile(tarfile.TarInfo("empty"))  # engines reject an archive without entries
        await factory.client.run_checked("import", str(archive), EMPTY_IMAGE)
