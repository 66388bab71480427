"""The supervisor client, against scripted replies."""

import marshal
import socket
from collections.abc import Generator
from pathlib import Path

import pytest
import trio
import trio.testing

from coterie.sandbox.processes.client import CannotStart, Command, Exit, SupervisorClient, SupervisorLost
from coterie.sandbox.processes.connection import SupervisorSocket
from coterie.sandbox.processes.process_table import UNKNOWN
from coterie.sandbox.processes.supervisor import ALL


class FakeSupervisor:
    def __init__(self, client_end: socket.socket, supervisor_end: socket.socket) -> None:
        self.client = SupervisorClient(SupervisorSocket("fake-supervisor", client_end), "lost")
        self.socket = supervisor_end

    def reply(self, *reply: str | int) -> None:
        self.socket.send(marshal.dumps(reply))

    async def spawn(self) -> Command:
        return await self.client.spawn("", [], ["/bin/true"], {}, Path("/"))


@pytest.fixture
def supervisor() -> Generator[FakeSupervisor]:
    client_end, supervisor_end = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    with client_end, supervisor_end:
        yield FakeSupervisor(client_end, supervisor_end)


async def test_another_waiter_takes_over_when_the_reader_is_cancelled(supervisor: FakeSupervisor) -> None:
    first, second = await supervisor.spawn(), await supervisor.spawn()
    async with trio.open_nursery() as waiters:
        async with trio.open_nursery() as reader:
            reader.start_soon(supervisor.client.wait, first)
            await trio.testing.wait_all_tasks_blocked()
            waiters.start_soon(supervisor.client.wait, second)
            await trio.testing.wait_all_tasks_blocked()
            reader.cancel_scope.cancel()
        supervisor.reply("exited", second.id, 0, False)
    assert (first.has_ended, second.get_exit()) == (False, Exit(0))


async def test_kill_waits_for_the_reply_that_follows_the_exit(supervisor: FakeSupervisor) -> None:
    command = await supervisor.spawn()
    supervisor.reply("exited", command.id, 9, False)
    supervisor.reply("killed", command.id, 3)
    assert await supervisor.client.kill(command) == 3
    assert command.get_exit() == Exit(None, 9)


async def test_a_limit_applies_only_to_running_commands(supervisor: FakeSupervisor) -> None:
    ended, running = await supervisor.spawn(), await supervisor.spawn()
    supervisor.reply("exited", ended.id, 0, True)
    supervisor.reply("limited", ALL, "memory")
    supervisor.reply("exited", running.id, 9, False)
    supervisor.reply("killed", ALL, 2)
    supervisor.reply("killed", ALL, 0)
    await supervisor.client.wait(running)
    assert (ended.exceeded_limit, running.exceeded_limit) == (None, "memory")
    assert await supervisor.client.kill_leftovers() == 0  # the first reply belongs to the limit


async def test_a_port_that_cannot_be_opened_is_reported(supervisor: FakeSupervisor) -> None:
    supervisor.reply("failed", 1, "in use")
    with pytest.raises(CannotStart, match=r"port 80 .*: in use"):
        await supervisor.client.open_port(8080, 80)


async def test_a_lost_supervisor_fails_current_and_future_commands(supervisor: FakeSupervisor) -> None:
    current = await supervisor.spawn()
    supervisor.reply("killed", UNKNOWN, 1)  # an unrequested cleanup is not a sandbox error
    supervisor.socket.close()
    await supervisor.client.wait(current)
    for command in (current, await supervisor.spawn()):
        with pytest.raises(SupervisorLost, match="lost"):
            command.get_exit()
    assert supervisor.client.sandbox_error is None
