"""Creates a socket through which the later steps of a job reach an action that stays active."""

import socket
from collections.abc import Mapping
from pathlib import Path

import trio

from coterie.actions.runner.built_in.action import ActionCall, ActionFailed
from coterie.actions.runner.built_in.helper_process import generate_file_name
from coterie.sandbox.untrusted_files import create_temporary_tree
from coterie.system.disk import translate_disk_errors
from coterie.system.locations import shorten_socket_path


def listen_to_job(call: ActionCall, variable: str, commands: Mapping[str, str]) -> trio.SocketListener:
    """Name the socket in a variable. `commands` are scripts, by name, that a job container gets on its PATH."""
    name = generate_file_name("socket")
    work_dir = call.workspace.root.parent
    with (
        translate_disk_errors(work_dir),
        create_temporary_tree(work_dir, "socket-") as directory,  # steps cannot interfere there
        socket.socket(socket.AF_UNIX) as listener,
    ):
        with shorten_socket_path(directory / "socket") as address:
            listener.bind(address)
        listener.listen()
        for command, script in commands.items():
            (directory / command).write_text(script)
            (directory / command).chmod(0o755)
        (directory / "socket").chmod(0o666)  # a container can have any user
        directory.chmod(0o755)
        if not call.exchange.move_in(directory, name):
            raise ActionFailed("a step has removed the runner's files")
        visible = call.to_action(Path(call.exchange.get_path(name)))
        call.env[variable] = str(visible / "socket")
        if call.container is not None:
            call.path.append(str(visible))
        return trio.SocketListener(trio.socket.from_stdlib_socket(listener.dup()))
