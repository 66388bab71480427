"""Serves the builds of Docker's API, such as Compose's, with the builder of `docker build`, which adapts Dockerfiles.

Source: docs.docker.com/reference/api/engine, operation ImageBuild.
"""

import base64
import json
import os
import select
import signal
import socket
import subprocess
import threading
from collections.abc import Callable, Iterator
from http import HTTPStatus
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import IO, Final
from urllib.parse import parse_qs

import h11

from coterie.actions.runner.job_helpers.buildx import BUILDX_COMMAND, ERROR_PREFIX
from coterie.sandbox.network.socket_copy import CHUNK_BYTES
from coterie.sandbox.processes.process_table import list_live_processes, try_signal

HEAD_BYTES_MAX: Final = 1024 * 1024
_OPTIONS: Final = {
    "t": "tag",
    "dockerfile": "file",
    "target": "target",
    "platform": "platform",
    "networkmode": "network",
    "extrahosts": "add-host",
}
_LISTS: Final = ("t", "extrahosts")
"""Docker reads only the first value of any other parameter. Its Python client can send a second `dockerfile`."""
_MAPPINGS: Final = {"buildargs": "build-arg", "labels": "label"}
_FLAGS: Final = {"q": "quiet", "nocache": "no-cache", "pull": "pull"}
_FALSE: Final = ("0", "no", "false", "none")
_HEADERS: Final = (("Content-Type", "application/json"), ("Connection", "close"))
_SHORT_ID_CHARS: Final = 12


def serve_build(start: bytes, client: socket.socket) -> None:
    """Answer the request that begins with `start`. Raise OSError if the client disconnects."""
    connection = h11.Connection(h11.SERVER, HEAD_BYTES_MAX)
    connection.receive_data(start)

    def send(event: h11.Event) -> None:
        client.sendall(connection.send(event) or b"")

    def report(message: object) -> None:
        send(h11.Data(json.dumps(message).encode() + b"\r\n"))

    with TemporaryDirectory(prefix="build-") as name:
        try:
            options = _receive(connection, client, Path(name))
            process = _start_builder(options, Path(name))
        except (h11.RemoteProtocolError, OSError, ValueError, TypeError, AttributeError, LookupError) as error:
            send(h11.Response(status_code=HTTPStatus.BAD_REQUEST, headers=[*_HEADERS]))
            report({"message": f"cannot start the build: {error}"})
        else:
            with process:
                watcher = threading.Thread(
                    target=_interrupt_on_disconnect, args=(process.pid, process.stdout, client), daemon=True
                )
                watcher.start()
                try:
                    send(h11.Response(status_code=HTTPStatus.OK, headers=[*_HEADERS]))
                    cause = _report_output(process.stdout, report)
                finally:
                    watcher.join()
            if process.returncode:
                report({"error": cause, "errorDetail": {"message": cause}})
            elif "--quiet" not in options:
                id_ = Path(name, "id").read_text(encoding="ascii")
                report({"aux": {"ID": id_}})
                report({"stream": f"Successfully built {id_.partition(':')[2][:_SHORT_ID_CHARS]}\n"})
    send(h11.EndOfMessage())


def _receive(connection: h11.Connection, client: socket.socket, directory: Path) -> list[str]:
    """Save the context and the logins of a request, and return its options."""
    target, logins = b"", b""
    with (directory / "context").open("wb") as context:
        while not isinstance(event := connection.next_event(), h11.EndOfMessage):
            if isinstance(event, h11.Request):
                target, logins = event.target, dict(event.headers).get(b"x-registry-config", b"")
            elif isinstance(event, h11.Data):
                context.write(event.data)
            elif connection.they_are_waiting_for_100_continue:
                client.sendall(connection.send(h11.InformationalResponse(status_code=HTTPStatus.CONTINUE, headers=[])))
            else:
                connection.receive_data(client.recv(CHUNK_BYTES))
    (directory / "config.json").write_text(json.dumps({"auths": dict(_translate_logins(logins))}), encoding="utf-8")
    return list(_translate_query(target.decode().partition("?")[2]))


def _translate_logins(header: bytes) -> Iterator[tuple[str, dict[str, str]]]:
    for registry, fields in (json.loads(base64.urlsafe_b64decode(header + b"==") or "{}") or {}).items():
        login = {key.lower(): value for key, value in (fields or {}).items() if value}
        if "username" in login:
            login["auth"] = base64.b64encode(f"{login['username']}:{login.get('password', '')}".encode()).decode()
        yield registry, {key: login[key] for key in ("auth", "identitytoken") if key in login}


def _translate_query(query: str) -> Iterator[str]:
    for name, (text, *others) in parse_qs(query).items():
        if name in _OPTIONS:
            yield from (f"--{_OPTIONS[name]}={value}" for value in (text, *(others if name in _LISTS else ())))
        elif name in _MAPPINGS:
            entries = (json.loads(text) or {}).items()
            yield from (f"--{_MAPPINGS[name]}={key}={value}" for key, value in entries if value is not None)
        elif name in _FLAGS and text.lower() not in _FALSE:
            yield f"--{_FLAGS[name]}"
        elif name == "shmsize" and int(text):
            yield f"--shm-size={text}"
        elif name == "ulimits":
            yield from ("--ulimit={Name}={Soft}:{Hard}".format_map(limit) for limit in json.loads(text) or ())


def _start_builder(options: list[str], directory: Path) -> subprocess.Popen[bytes]:
    with (directory / "context").open("rb") as context:
        return subprocess.Popen(
            (*BUILDX_COMMAND, "build", *options, f"--iidfile={directory}/id", "-"),
            stdin=context,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            cwd=directory,
            env={**os.environ, "DOCKER_CONFIG": str(directory)},
            start_new_session=True,
        )


def _interrupt_on_disconnect(pid: int, output: IO[bytes], client: socket.socket) -> None:
    """Return when the builder has closed its output, or has been interrupted."""
    poll = select.poll()
    poll.register(client, select.POLLHUP)
    poll.register(output, select.POLLHUP)
    if client.fileno() in dict(poll.poll()):
        _kill_containers(pid)
        os.killpg(pid, signal.SIGINT)


def _kill_containers(builder: int) -> None:
    """The container of a RUN has its own session, and an interrupted Podman can exit before it has stopped it."""
    processes = list_live_processes()
    members = {pid for pid, (_, session) in processes.items() if session == builder}
    for pid, (parent, session) in processes.items():
        if parent in members and session != builder:
            try_signal(pid, signal.SIGKILL)


def _report_output(output: IO[bytes] | None, report: Callable[[object], None]) -> str:
    """Report each line, and return the cause in case the build has failed."""
    text = ""
    for line in output or ():
        report({"stream": (text := line.decode(errors="replace"))})
    return text.removeprefix(ERROR_PREFIX).strip() if text.startswith(ERROR_PREFIX) else "the build failed"
