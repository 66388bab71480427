"""Makes Podman answer as Docker's clients expect. All other traffic is copied unchanged, and nothing is refused.

The adapter answers builds, the wait of `docker run --rm`, and two requests on which `docker system prune` would fail:
to prune the build cache, which Podman does not have, and to prune images that have tags. It corrects the registry's
address in a login, lists of containers, the settings of new containers, the details of images, the removal of read-only
images, and the start of Compose's events.
"""

import json
import re
import socket
import threading
from contextlib import suppress
from datetime import UTC, datetime
from typing import Final
from urllib.parse import unquote_plus

from coterie.actions.runner.job_helpers.engine.build_requests import serve_build
from coterie.actions.runner.job_helpers.engine.container_settings import correct_settings
from coterie.actions.runner.job_helpers.engine.podman_api import PodmanApi
from coterie.actions.runner.job_helpers.engine.removal_waits import RemovalWaits
from coterie.sandbox.network.socket_copy import CHUNK_BYTES, copy_until_eof

_BUILD_REQUEST: Final = re.compile(rb"POST (?:/v[\d.]+)?/build(?!\S*[?&]remote=[^& ])[? ]")
_IMAGE_REQUEST: Final = re.compile(rb"GET ((?:/v[\d.]+)?/images/[!-~]+/json(?:\?[!-~]*)?) ")
_WAIT_REQUEST: Final = re.compile(rb"POST (?:/v[\d.]+)?/containers/([\w.-]+)/wait\?condition=removed HTTP/1\.1\r\n")
_PRUNE_REQUEST: Final = re.compile(rb"POST (?:/v[\d.]+)?/build/prune[? ]")
_IMAGE_PRUNE_REQUEST: Final = re.compile(rb"POST (?:/v[\d.]+)?/images/prune\?filters=([^& ]+) ")
_LIST_REQUEST: Final = re.compile(rb"GET ((?:/v[\d.]+)?/containers/json(?:\?[!-~]*)?) ")
_COMPOSE_EVENTS_REQUEST: Final = re.compile(rb"GET (?:/v[\d.]+)?/events\?filters=[^& ]*com\.docker\.compose[^& ]*(?= )")
_IMAGE_REMOVAL_REQUEST: Final = re.compile(rb"DELETE ((?:/v[\d.]+)?/images/[!-~]+) ")
_SETTINGS_REQUEST: Final = re.compile(rb"POST (?:/v[\d.]+)?/(?:containers/create|commit)[? ]")
_CONTENT_LENGTH: Final = re.compile(rb"(?<=\r\ncontent-length: )\d{1,7}\b", re.I)
"""A request with a longer or a chunked body is copied unchanged."""
_LOGIN_REQUEST: Final = re.compile(rb"POST (?:/v[\d.]+)?/auth[? ]")
_REQUEST: Final = re.compile(rb"[A-Z]+ /")
_ADDRESS_WITH_PATH: Final = re.compile(rb'("serveraddress":\s*"(?:https?://)?[^"/]+)(?<!:)/[^"]*"', re.I)
_RESPONSE_HEAD: Final = b"HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nConnection: close\r\n\r\n"
_PID_BYTES: Final = 4


class ApiAdapter:
    """Serves the clients of one engine."""

    def __init__(self, api: PodmanApi, waits: RemovalWaits) -> None:
        self._api = api
        self._waits = waits
        self._listed_at: dict[bytes, datetime] = {}

    def serve(self, client: socket.socket) -> None:
        """Serve one connection until it closes."""
        with client, self._api.connect() as podman:
            responses = threading.Thread(target=copy_until_eof, args=(podman, client), daemon=True)
            responses.start()
            is_login = False
            with suppress(OSError):  # either side has disconnected
                # A client sends the head of a request in one piece, after it has read the previous response.
                while chunk := client.recv(CHUNK_BYTES):
                    if _BUILD_REQUEST.match(chunk):
                        serve_build(chunk, client)
                        break
                    chunk = self._backdate_events(chunk, client)
                    request = _WAIT_REQUEST.match(chunk)
                    if request and (container := self._api.inspect(request[1].decode()).get("Id")):
                        self._answer(client, container)
                        break
                    if (report := self._build_response(chunk)) is not None:
                        client.sendall(_RESPONSE_HEAD + json.dumps(report).encode())
                        break
                    if _SETTINGS_REQUEST.match(chunk):
                        chunk = self._correct_request(chunk, client)
                    if _REQUEST.match(chunk):
                        is_login = _LOGIN_REQUEST.match(chunk) is not None
                    podman.sendall(_remove_registry_path(chunk) if is_login else chunk)
            with suppress(OSError):
                podman.shutdown(socket.SHUT_WR)
            responses.join()

    def _backdate_events(self, head: bytes, client: socket.socket) -> bytes:
        """Make the events of a Compose process begin at its latest request for a list of containers.

        Compose lists its containers while it starts them, and only then follows their events. Podman can delay the
        list until a container has started, so Compose would miss an early exit and wait forever.
        """
        if not (events := _COMPOSE_EVENTS_REQUEST.match(head)) and not _LIST_REQUEST.match(head):
            return head
        process = client.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _PID_BYTES)
        if not events:
            self._listed_at[process] = datetime.now(UTC)
        elif since := self._listed_at.pop(process, None):
            return events[0] + f"&since={since:%Y-%m-%dT%H:%M:%S.%fZ}".encode() + head[events.end() :]
        return head

    def _correct_request(self, start: bytes, client: socket.socket) -> bytes:
        """Read the rest of a request that has a container's settings, and return it with corrected ones."""
        head, separator, body = start.partition(b"\r\n\r\n")
        if not separator or not (length := _CONTENT_LENGTH.search(head)) or len(body) > int(length[0]):
            return start
        if missing := int(length[0]) - len(body):
            body += client.recv(missing, socket.MSG_WAITALL)
        body = correct_settings(body, self._api)
        return _CONTENT_LENGTH.sub(b"%d" % len(body), head) + separator + body

    def _build_response(self, head: bytes) -> object:
        """Return the answer to a request, or None to leave the request to Podman."""
        if request := _IMAGE_REMOVAL_REQUEST.match(head):
            return self._api.remove_image(request[1].decode())
        if request := _LIST_REQUEST.match(head):
            return self._api.list_containers(request[1].decode())
        if request := _IMAGE_REQUEST.match(head):
            return self._api.inspect_image(request[1].decode())
        if _PRUNE_REQUEST.match(head):
            return {}
        if not (request := _IMAGE_PRUNE_REQUEST.match(head)):
            return None
        try:
            filters = dict(json.loads(unquote_plus(request[1].decode())))
            includes_tagged = "false" in filters.pop("dangling", ())
        except (ValueError, TypeError):
            return None
        if not includes_tagged or (images := self._api.prune_all_images(filters)) is None:
            return None
        deleted = [{"Deleted": f"sha256:{image['Id']}"} for image in images]
        return {"ImagesDeleted": deleted, "SpaceReclaimed": sum(image.get("Size", 0) for image in images)}

    def _answer(self, client: socket.socket, container: str) -> None:
        client.sendall(_RESPONSE_HEAD)  # only then does the client start the container
        client.sendall(json.dumps({"StatusCode": self._waits.wait(container)}).encode())


def _remove_registry_path(login: bytes) -> bytes:
    """Podman 4.3 takes the path for a part of the host, and Docker Hub's address is https://index.docker.io/v1/.

    Spaces keep the request at its Content-Length.
    """
    return _ADDRESS_WITH_PATH.sub(lambda address: (address[1] + b'"').ljust(len(address[0])), login)
