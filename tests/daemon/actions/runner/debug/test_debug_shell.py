"""Tests the shells and commands in a paused job."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from coterie.client.debugging import DebugClient
from coterie.formats.debug_protocol import (
    FRAME_BYTES_MAX,
    Data,
    DebugChannel,
    ErrorData,
    Exited,
    OpenShell,
    Resize,
    RunCommand,
    SessionEnded,
    ShellOpened,
)
from coterie.sandbox.isolation.isolation import Level
from coterie_protocols.errors import UserError
from support.container_engine import IMAGE, require_container_engine
from support.debug_harness import SECRET, debug_workflow, read_until, run_script
from support.nightly import mark_nightly
from support.runner_harness import make_single_job_workflow, wait_for_exit

STEPS = """
- run: |
    mkdir sub tools; printf '#!/bin/sh\\necho tool in ${PWD##*/}' >tools/tool; chmod +x tools/tool
    echo $PWD/tools >>$GITHUB_PATH
- {run: exit 1, working-directory: sub, env: {TOKEN: "${{ secrets.TOKEN }}"}}
"""
WORKFLOW = make_single_job_workflow(STEPS)
PROMPT = "[it] sub$ "


async def wait_for_shell_exit(channel: DebugChannel) -> Exited:
    while not isinstance(frame := await channel.receive(), Exited):
        pass
    return frame


async def use_shell(client: DebugClient) -> None:
    async with client.open_request(OpenShell(30, 100, "xterm")) as channel:
        await channel.expect(ShellOpened)
        await read_until(channel, PROMPT)
        await channel.send(Data(b"echo $(tool) $TOKEN $TERM $(stty size) $(tty)\r"))
        await read_until(channel, f"tool in sub {SECRET} xterm 30 100 /dev/pts/")
        # The loop starts no process: dash cannot be suspended between vfork and exec.
        await channel.send(
            Data(b"""sh -c 'trap "stty size" WINCH; sleep 500 & echo rea""dy; until wait; do :; done'\r""")
        )
        await read_until(channel, "ready")
        await channel.send(Resize(50, 120))
        await read_until(channel, "50 120")
        await channel.send(Data(b"\x1a"))
        await read_until(channel, "Stopped")
        await channel.send(Data(b"""sh -c 'echo sle""eping; exec sleep 600'\r"""))
        await read_until(channel, "sleeping")
        await channel.send(Data(b"\x03"))
        await read_until(channel, PROMPT)
        await channel.send(Data(b"skip\r"))
        assert await wait_for_shell_exit(channel) == Exited(0, "skip")


@pytest.mark.slow
@pytest.mark.parametrize("level", ["auto", *mark_nightly(["landlock", "host"])])
async def test_shell_has_the_environment_of_the_step_and_job_control(tmp_path: Path, level: Level) -> None:
    async with debug_workflow(tmp_path, WORKFLOW, level=level) as harness:
        client = await harness.wait_for_pause()
        await use_shell(client)
        await client.resume("fail")
    assert SECRET not in harness.log.text


@pytest.mark.nightly
async def test_shell_and_commands_run_in_the_job_container(tmp_path: Path) -> None:
    require_container_engine()
    async with debug_workflow(tmp_path, make_single_job_workflow(STEPS, job=f"container: {IMAGE}")) as harness:
        client = await harness.wait_for_pause()
        await use_shell(client)
        assert await run_script(client, "cat; pwd; exit 4") == (4, "/__w/it/it/sub\n")
        async with client.open_request(OpenShell()) as channel:
            await channel.expect(ShellOpened)
            await channel.send(Data(b'sh -c "echo sle""eping; sleep 600"\r'))
            await read_until(channel, "sleeping")
        await client.resume("retry")
        client = await harness.wait_for_pause()
        assert "sleep 600" not in (await run_script(client, "ps"))[1]
        await client.resume("fail")


async def test_shell_survives_a_disconnection_and_ends_with_the_pause(tmp_path: Path) -> None:
    async with debug_workflow(tmp_path, WORKFLOW) as harness:
        client = await harness.wait_for_pause()
        async with client.open_request(OpenShell()) as channel:
            session = (await channel.expect(ShellOpened)).session
            offset = len(await read_until(channel, PROMPT))
            await channel.send(Data(b"mkfifo ../go; cat ../go; seq 30000; echo $$ >../pid\r"))
            offset += len(await read_until(channel, "../pid"))
        await run_script(client, "until test -e ../go; do sleep .01; done; echo >../go")
        pid = int((await run_script(client, "until test -s ../pid; do sleep .01; done; cat ../pid"))[1])
        async with client.open_request(OpenShell(session=session, offset=offset)) as first:
            assert await first.expect(ShellOpened) == ShellOpened(session, offset)
            assert "\r\n".join(map(str, range(1, 30001))).encode() in await read_until(first, PROMPT)
            async with client.open_request(OpenShell()) as second:
                assert (await second.expect(ShellOpened)).session == session
                await read_until(second, PROMPT)
                with pytest.raises(SessionEnded, match="another client"):
                    await wait_for_shell_exit(first)
                await client.resume("retry")
                with pytest.raises(SessionEnded, match="chose to retry"):
                    await wait_for_shell_exit(second)
        client = await harness.wait_for_pause()
        await wait_for_exit(pid)
        await client.resume("fail")


async def test_command_has_separate_streams_and_an_exit_code(tmp_path: Path) -> None:
    async def generate_input() -> AsyncIterator[bytes]:
        yield b"\0\xff" * 100_000

    async with debug_workflow(tmp_path, WORKFLOW) as harness:
        client, output, errors = await harness.wait_for_pause(), bytearray(), bytearray()
        argv = ("sh", "-c", "cat; tool >&2; sleep 600 & exit 7")
        assert await client.run_command(argv, output.extend, errors.extend, generate_input()) == 7
        assert (output, errors) == (b"\0\xff" * 100_000, b"tool in sub\n")
        assert await client.run_command(("no-such-program",), print, print) == 127
        assert await run_script(client, "kill -9 $$") == (137, "")
        assert await run_script(client, f"printf $TOKEN # {SECRET}", masked=True) == (0, "***\n")
        await client.resume("fail")
    assert "ran sh -c 'printf $TOKEN # ***'" in harness.log.text
    assert "printf $TOKEN # ***" in str(harness.admitted), "the audit log gets the masked command"


@pytest.mark.slow
async def test_command_stops_when_its_client_leaves(tmp_path: Path) -> None:
    workflow = make_single_job_workflow("- {run: 'true', working-directory: missing}")
    async with debug_workflow(tmp_path, workflow) as harness:
        client = await harness.wait_for_pause()
        async with client.open_request(RunCommand(("sh", "-c", "trap '' HUP; echo $$; exec sleep 600"))) as channel:
            while not isinstance(frame := await channel.receive(), Data):
                assert isinstance(frame, ErrorData)  # the missing directory
        await wait_for_exit(int(frame.content))
        await client.resume("fail")


async def test_invalid_requests_are_refused_and_the_job_stays_paused(tmp_path: Path) -> None:
    payloads = (b"[]", b"{", b'{"type": "Future"}', b'{"type": "Resize"}', b'{"type": "RunCommand", "argv": [1]}')
    frames = [b"m" + len(payload).to_bytes(4) + payload for payload in payloads]
    async with debug_workflow(tmp_path, WORKFLOW) as harness:
        client = await harness.wait_for_pause()
        for frame in (*frames, b"x\0\0\0\0", b"m" + (FRAME_BYTES_MAX + 1).to_bytes(4)):
            async with harness.connect(harness.latest_pause) as stream:
                await stream.send_all(frame)
                with pytest.raises(UserError, match="debug protocol"):
                    await DebugChannel(stream).receive()
        with pytest.raises(UserError, match="cannot run a command"):
            await client.run_command(("a\0b",), print, print)
        await client.resume("fail")
