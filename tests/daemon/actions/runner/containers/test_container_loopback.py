"""Tests what the daemon accepts from the helper that opens a port in a job's container."""

import io
import os
import socket

import pytest
import trio

from coterie.actions.runner.containers.loopback import receive_listener
from coterie.actions.runner.steps.step_use import JobStepFailed


async def hand_over(*descriptors: int) -> trio.SocketListener:
    helper, daemon = socket.socketpair()
    with helper, trio.socket.from_stdlib_socket(daemon) as connection:
        if descriptors:
            socket.send_fds(helper, [b"."], descriptors)
        helper.close()
        return await receive_listener(connection)


async def test_a_listening_socket_is_received() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        async with await hand_over(server.fileno()) as listener:
            assert listener.socket.getsockname() == server.getsockname()


async def test_a_message_without_a_descriptor_fails_the_step() -> None:
    with pytest.raises(JobStepFailed, match="listening socket"):
        await hand_over()


async def test_a_connected_socket_is_rejected_and_closed() -> None:
    sent, peer = socket.socketpair()
    with peer:
        with sent, pytest.raises(JobStepFailed, match="listening socket"):
            await hand_over(sent.fileno())
        assert peer.recv(1, socket.MSG_DONTWAIT) == b""


async def test_a_pipe_is_rejected_and_closed() -> None:
    reader, writer = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
    with io.FileIO(reader) as peer:
        with io.FileIO(writer, "w"), pytest.raises(JobStepFailed, match="listening socket"):
            await hand_over(writer)
        assert peer.read(1) == b""
