"""Copies one direction of a proxied connection."""

import socket

CHUNK_BYTES = 256 * 1024


def copy_until_eof(source: socket.socket, target: socket.socket) -> None:
    """Copy data until EOF. If either socket fails, shut down both."""
    try:
        while chunk := source.recv(CHUNK_BYTES):
            target.sendall(chunk)
        target.shutdown(socket.SHUT_WR)
    except OSError:
        for connection in (source, target):
            _shut_down(connection)


def _shut_down(connection: socket.socket) -> None:
    try:
        connection.shutdown(socket.SHUT_RDWR)
    except OSError:
        return  # already disconnected
