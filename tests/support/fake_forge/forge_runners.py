"""An in-process fake of the Gitea and Forgejo runner APIs, validated against their published descriptions."""

import json
import re
from typing import Any

import httpx

from support.fake_forge.descriptions import ApiDescription
from support.fake_forge.gitea import VERSIONS
from support.fake_forge.scale_set import assert_valid_exchange

REGISTER = "/api/actions/runner.v1.RunnerService/Register"
SCOPE = "/api/v1/orgs/team/actions"


class FakeForgeRunners:
    """The organization `team`, with its jobs and runners."""

    def __init__(self, kind: str) -> None:
        self.kind = kind
        self.jobs: list[dict[str, Any]] = []
        self.runners: list[dict[str, Any]] = []
        self.registration_token = "of-the-place"
        self._description = ApiDescription(kind)

    def queue_job(self, *labels: str, status: str = "") -> None:
        """Add a job. It is queued unless `status` is given."""
        queued_status = "waiting" if self.kind == "forgejo" else "queued"
        labels_key = "runs_on" if self.kind == "forgejo" else "labels"
        self.jobs.append(
            {"id": len(self.jobs) + 1, "name": "build", "status": status or queued_status, labels_key: list(labels)}
        )

    def make_client(self) -> httpx.AsyncClient:
        """Return an HTTP client that sends all requests to this fake."""
        return httpx.AsyncClient(transport=httpx.MockTransport(self._handle_request))

    def _handle_request(self, request: httpx.Request) -> httpx.Response:
        route, body = f"{request.method} {request.url.path}", json.loads(request.content or b"null")
        if route == f"POST {REGISTER}":
            assert "authorization" not in request.headers  # the token in the body authenticates the request
            if body["token"] != self.registration_token:
                return httpx.Response(401, json={"code": "unauthenticated", "message": "runner registration token"})
            return httpx.Response(200, json={"runner": self._register(body)})
        if route == "GET /api/v1/version":
            return httpx.Response(200, json={"version": VERSIONS[self.kind]})
        assert request.headers["authorization"] == "token secret"
        query = dict(request.url.params)
        status, payload = self._route(route.replace(SCOPE, ""), query, body)
        assert_valid_exchange(self._description, route.replace("/api/v1", ""), query, body, status, payload)
        return httpx.Response(status, json=payload) if payload is not None else httpx.Response(status)

    def _route(self, route: str, query: dict[str, str], body: Any) -> tuple[int, Any]:
        is_forgejo = self.kind == "forgejo"
        match route:
            case "GET /api/v1/orgs/team/repos":
                return 200, [{"name": "app", "private": True}]
            case "GET /jobs" if not is_forgejo:
                jobs = [job for job in self.jobs if job["status"] == query["status"]]
                return 200, {"jobs": jobs, "total_count": len(jobs)}
            case "GET /runners/jobs" if is_forgejo:
                return 200, [job for job in self.jobs if query["labels"] in job["runs_on"]]
            case "GET /runners":
                return 200, self.runners if is_forgejo else {"runners": self.runners, "total_count": len(self.runners)}
            case "POST /runners" if is_forgejo:
                return 201, self._register(body)
            case "POST /runners/registration-token" if not is_forgejo:
                return 200, {"token": self.registration_token}
        match = re.fullmatch(r"DELETE /runners/(\d+)", route)
        remaining = [runner for runner in self.runners if match is None or runner["id"] != int(match[1])]
        was_deleted, self.runners = len(remaining) < len(self.runners), remaining
        return (204, None) if was_deleted else (404, {"message": "not found"})

    def _register(self, registration: Any) -> dict[str, Any]:
        assert registration["ephemeral"]
        id_ = len(self.runners) + 1
        self.runners.append({"id": id_, "name": registration["name"], "status": "offline", "ephemeral": True})
        return {"id": id_, "uuid": f"uuid-{id_}", "token": f"token-{id_}"}
