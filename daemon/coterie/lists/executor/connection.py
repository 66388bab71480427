"""A blocking connection to the pilot."""

import json
import socket
from pathlib import Path
from typing import Any

from coterie.lists.executor_frames import FromExecutor
from coterie.lists.records import FRAME_HEADER, encode_frame
from coterie.system.locations import shorten_socket_path


class PilotGone(Exception):
    """The pilot has closed the connection, because its job is ending."""


class Connection:
    """The methods raise PilotGone. It stays open until the process ends."""

    def __init__(self, path: Path) -> None:
        self._socket = socket.socket(socket.AF_UNIX)
        with shorten_socket_path(path) as address:
            self._socket.connect(address)
        self._reader = self._socket.makefile("rb")

    def send(self, kind: FromExecutor, data: bytes = b"", **fields: object) -> None:
        try:
            self._socket.sendall(encode_frame({"type": kind, **fields}, data))
        except ConnectionError:
            raise PilotGone from None

    def send_file(self, kind: FromExecutor, descriptor: int, **fields: object) -> None:
        """Pass an open file with a frame. Also raise OSError."""
        frame = encode_frame({"type": kind, **fields})
        try:
            sent = socket.send_fds(self._socket, [frame], [descriptor])
            self._socket.sendall(frame[sent:])
        except ConnectionError:
            raise PilotGone from None

    def receive(self) -> tuple[dict[str, Any], bytes]:
        text_size, data_size = FRAME_HEADER.unpack(self._read(FRAME_HEADER.size))
        return json.loads(self._read(text_size)), self._read(data_size)

    def _read(self, size: int) -> bytes:
        try:
            data = self._reader.read(size)
        except ConnectionError:
            raise PilotGone from None
        if len(data) < size:
            raise PilotGone
        return data
