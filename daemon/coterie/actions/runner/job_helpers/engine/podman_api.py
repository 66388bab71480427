"""Queries Podman's service through its socket."""

import json
import socket
from collections.abc import Iterator, Mapping
from contextlib import closing
from dataclasses import dataclass
from http import HTTPStatus
from http.client import HTTPConnection, HTTPResponse
from typing import Any, Final
from urllib.parse import urlencode

from coterie.actions.runner.containers.podman_limits import parse_podman_version

_PREFIX: Final = "/v4.0.0/libpod"


@dataclass(frozen=True, slots=True)
class PodmanApi:
    socket_path: str

    def connect(self) -> socket.socket:
        connection = socket.socket(socket.AF_UNIX)
        connection.connect(self.socket_path)
        return connection

    def follow_events(self) -> Iterator[dict[str, Any]]:
        """Yield all events of containers since the service started, until it exits."""
        query = urlencode({"since": "1", "filters": json.dumps({"type": ["container"]})})
        with closing(self._request(f"/events?{query}")) as events:
            yield from map(json.loads, events)

    def inspect(self, container: str) -> dict[str, Any]:
        """Return the details of a container, or nothing if it does not exist."""
        with closing(self._request(f"/containers/{container}/json")) as response:
            details: dict[str, Any] = json.load(response) if response.status == HTTPStatus.OK else {}
            return details

    def inspect_image(self, path: str) -> dict[str, Any] | None:
        """Return the image at a `path` of Docker's API, or None on failure. Podman 4.3 omits its health check."""
        with closing(self._request(path, prefix="")) as response:
            if response.status != HTTPStatus.OK:
                return None
            image: dict[str, Any] = json.load(response)
        with closing(self._request(f"/images/{image['Id']}/json")) as response:
            if check := json.load(response).get("Healthcheck"):
                image["Config"]["Healthcheck"] = check
        return image

    def read_version(self) -> tuple[int, ...]:
        with closing(self._request("/_ping")) as response:
            return parse_podman_version(response.headers["Libpod-API-Version"])

    def remove_image(self, path: str) -> list[dict[str, str]] | None:
        """Remove the image at a `path` of Docker's API. Return what was removed, or None on failure.

        An image that the machine provides stays, without an error: on a fresh machine, the job could remove it.
        """
        with closing(self._request(path, "DELETE", prefix="")) as response:
            if response.status == HTTPStatus.OK:
                return json.load(response) or []
            return [] if b"cannot remove read-only image" in response.read() else None

    def run_health_check(self, container: str) -> None:
        self._request(f"/containers/{container}/healthcheck").close()

    def prune_all_images(self, filters: Mapping[str, object]) -> list[dict[str, Any]] | None:
        """Remove the images that no container uses. Return the `Id` and `Size` of each, or None on failure."""
        query = urlencode({"all": "true", "filters": json.dumps(filters)})
        with closing(self._request(f"/images/prune?{query}", "POST")) as response:
            return (json.load(response) or []) if response.status == HTTPStatus.OK else None

    def list_containers(self, path: str) -> list[dict[str, Any]] | None:
        """Return the containers at a `path` of Docker's API, or None on failure.

        Podman 4.3 reports the name of a network as its ID, which makes Compose recreate running containers. It also
        omits the health from the status, for which scripts wait.
        """
        with closing(self._request(path, prefix="")) as response, closing(self._request("/networks/json")) as networks:
            if response.status != HTTPStatus.OK or networks.status != HTTPStatus.OK:
                return None
            containers: list[dict[str, Any]] = json.load(response)
            ids = {network["name"]: network["id"] for network in json.load(networks)}
        for container in containers:
            if container["State"] == "running" and "(" not in container["Status"]:
                health = self.inspect(container["Id"]).get("State", {}).get("Health") or {}
                if status := health.get("Status"):
                    container["Status"] += " (health: starting)" if status == "starting" else f" ({status})"
            for endpoint in (container["NetworkSettings"]["Networks"] or {}).values():
                endpoint["NetworkID"] = ids.get(endpoint["NetworkID"], endpoint["NetworkID"])
        return containers

    def _request(self, path: str, method: str = "GET", prefix: str = _PREFIX) -> HTTPResponse:
        connection = HTTPConnection("localhost")
        connection.sock = self.connect()
        connection.request(method, prefix + path, headers={"Connection": "close"})
        return connection.getresponse()
