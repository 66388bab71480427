"""A server that greets every client, for tests of what a job can reach."""

import socket
from collections.abc import Generator
from contextlib import contextmanager
from threading import Thread
from unittest.mock import patch

from trio._core import _thread_cache

from coterie.sandbox.processes.system_calls import CLONE_NEWNET, LIBC
from namespaces.lab import Machine

GREETING = "hello"


@contextmanager
def serve_greeting(listener: socket.socket) -> Generator[None]:
    """Send a greeting to every client while the context is active."""
    with listener:
        Thread(target=greet, args=(listener,), daemon=True).start()
        yield
        listener.shutdown(socket.SHUT_RDWR)


def greet(listener: socket.socket) -> None:
    while True:
        try:
            connection, _ = listener.accept()
        except OSError:
            return
        with connection:
            connection.sendall(GREETING.encode())


@contextmanager
def enter_network(machine: Machine) -> Generator[None]:
    """Move this thread, and the processes that it starts, into a machine's network namespace.

    Trio starts processes from cached threads, which stay in the namespace that they were created in.
    """
    with open("/proc/thread-self/ns/net") as original, open(f"/run/netns/{machine.namespace.name}") as target:
        assert LIBC.setns(target.fileno(), CLONE_NEWNET) == 0
        try:
            with patch.object(_thread_cache, "THREAD_CACHE", _thread_cache.ThreadCache()):
                yield
        finally:
            assert LIBC.setns(original.fileno(), CLONE_NEWNET) == 0
