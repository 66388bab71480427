"""Member streams that exist wherever the simulated network has a connection."""

from contextlib import asynccontextmanager, suppress

import trio
import trio.testing

from coterie.node.ports.network import Unreachable
from simulation.machine import Machine

LATENCY_S = 0.02


class MemoryStreams:
    """The streams of one life of a machine. Its handlers run in `nursery`, so they pause and die with it."""

    def __init__(self, machine: Machine, nursery: trio.Nursery, listeners: dict) -> None:
        self._machine = machine
        self._nursery = nursery
        self._listeners = listeners

    def register(self, service: str, handler) -> None:
        self._listeners[self._machine.peer_id, service] = self._machine, self._machine.peer, self._nursery, handler

    @asynccontextmanager
    async def connect(self, peer: str, service: str):
        await trio.sleep(LATENCY_S)
        machine, life, nursery, handler = self._listeners.get((peer, service), (None,) * 4)
        if machine is None or machine.peer is not life or nursery.cancel_scope.cancel_called or nursery._closed:
            raise Unreachable("nothing listens")
        if peer not in self._machine.network.connected() or self._machine.peer_id not in life.node.members:
            raise Unreachable("not connected")
        near, far = trio.testing.memory_stream_pair()
        for stream in (near, far):
            stream.send_stream.send_all_hook = self._build_link(peer, stream.send_stream.send_all_hook)
        nursery.start_soon(self._serve, handler, far)
        async with near:
            yield near

    def _build_link(self, peer: str, deliver):
        async def transmit() -> None:
            await trio.sleep(LATENCY_S)
            if peer not in self._machine.network.connected():
                raise trio.BrokenResourceError("the connection was lost")
            await deliver()

        return transmit

    async def _serve(self, handler, stream) -> None:
        with suppress(trio.BrokenResourceError):
            async with stream:
                await handler(self._machine.peer_id, stream)
