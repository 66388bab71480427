"""An in-process fake of GitHub's runner scale set service, including its undocumented behavior.

A message is redelivered until it is deleted, a second session is rejected, and a new registration token is briefly
unknown. A long poll lasts `poll_s` instead of 50 s. The fake runner (`runner_program.py`) takes jobs from this service.
"""

import base64
import json
import re
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import parse_qs, urlsplit

from coterie.system.wall_clock import unix_ms
from support.fake_forge.descriptions import ApiDescription

MESSAGES = "RunnerScaleSetJobMessages"
TENANT = "/tenant/123"
DESCRIPTION = ApiDescription("github")


@dataclass
class ScaleSetJob:
    """A job and the runners that ran it. There must be exactly one such runner."""

    id: int
    state: str = "available"
    runners: list[str] = field(default_factory=list)
    queued_at: float = field(default_factory=time.monotonic)
    started_at: float = 0.0


@dataclass
class ServiceError(Exception):
    """An error response."""

    status: int
    kind: str = ""


def assert_valid_exchange(
    description: ApiDescription, route: str, query: dict[str, str], body: Any, status: int, payload: Any
) -> None:
    """Assert that a request and its response match the published description.

    Routes without a description, which include all routes of the scale set service itself, are not checked.
    """
    if template := description.find_template(route):
        errors = description.validate_request(template, query, body)
        errors += description.validate_response(template, status, payload)
        assert not errors, errors


class FakeScaleSet:
    """The organization `acme` with one scale set. Tests may call its methods while it is serving."""

    def __init__(
        self, poll_s: float = 0.3, session_s: float = 1e9, job_s: float = 1e9, unknown_token_tries: int = 1
    ) -> None:
        """A session expires after `session_s` without a poll, and a running job fails after `job_s`."""
        self.url = ""
        self.poll_s = poll_s
        self.session_s = session_s
        self.job_s = job_s
        self.unknown_token_tries = unknown_token_tries
        self.changed = threading.Condition(threading.RLock())
        self.jobs: dict[int, ScaleSetJob] = {}
        self.runners: dict[str, dict[str, Any]] = {}
        self.messages: list[dict[str, Any]] = []
        self.scale_sets: list[dict[str, Any]] = []
        self.session: dict[str, Any] | None = None
        self.last_poll_at = 0.0
        self.listeners: list[str] = []
        self.capacity = 0
        self.requests: list[str] = []
        self.validation_errors: list[str] = []
        self.lose_messages = False
        self.repeat_messages = False
        self.public_allowed = False
        self._queue_tokens = 0
        self._message_ids = 0

    # -- test interface --

    def queue_jobs(self, count: int = 1) -> list[ScaleSetJob]:
        """Queue jobs that request the scale set's label."""
        with self.changed:
            jobs = [ScaleSetJob(len(self.jobs) + number + 1) for number in range(count)]
            self.jobs.update({job.id: job for job in jobs})
            self._assign()
        return jobs

    def cancel(self, job: ScaleSetJob) -> None:
        """Cancel a queued job."""
        with self.changed:
            job.state = "completed"
            self._enqueue_message("JobCompleted", job, result="canceled")

    def offer(self, job: ScaleSetJob) -> None:
        """Offer a job to the scale set, as GitHub does if several scale sets match."""
        with self.changed:
            self._enqueue_message("JobAvailable", job)

    def expire_queue_token(self) -> None:
        """Reject the current queue token until the session is renewed."""
        with self.changed:
            self._queue_tokens += 1

    def wait_until(self, condition: Callable[[], bool], timeout_s: float = 20.0) -> None:
        """Wait until `condition` is true."""
        with self.changed:
            assert self.changed.wait_for(condition, timeout_s), self.format_state()

    def format_state(self) -> str:
        """Describe the state for an assertion message."""
        return f"{list(self.jobs.values())}\n{self.runners}\n" + "\n".join(self.requests[-20:])

    def are_all_jobs_completed(self) -> bool:
        return all(job.state == "completed" for job in self.jobs.values())

    # -- jobs and messages --

    def get_statistics(self) -> dict[str, int]:
        states = [job.state for job in self.jobs.values()]
        return {
            "totalAvailableJobs": states.count("available"),
            "totalAcquiredJobs": 0,
            "totalAssignedJobs": states.count("assigned") + states.count("running"),
            "totalRunningJobs": states.count("running"),
            "totalRegisteredRunners": len(self.runners),
            "totalBusyRunners": sum(runner["busy"] for runner in self.runners.values()),
            "totalIdleRunners": sum(not runner["busy"] for runner in self.runners.values()),
        }

    def _assign(self) -> None:
        """Assign jobs to the scale set, up to its reported capacity."""
        for job in self.jobs.values():
            if job.state == "available" and self.get_statistics()["totalAssignedJobs"] < self.capacity:
                job.state = "assigned"
                self._enqueue_message("JobAssigned", job)
        self.changed.notify_all()

    def _fail_timed_out_jobs(self) -> None:
        """Fail the jobs that have been running for longer than `job_s`."""
        for job in self.jobs.values():
            if job.state == "running" and time.monotonic() > job.started_at + self.job_s:
                job.state = "completed"
                self.runners.pop(job.runners[-1], None)
                self._enqueue_message("JobCompleted", job, runnerName=job.runners[-1], result="failed")

    def _enqueue_message(self, kind: str, job: ScaleSetJob, **fields: object) -> None:
        if not self.lose_messages:
            self._message_ids += 1
            request_id = job.id if kind == "JobAvailable" else 0  # only a job that must be acquired has one
            body = [{"messageType": kind, "runnerRequestId": request_id, "jobId": f"job-{job.id}", **fields}]
            message = {"messageId": self._message_ids, "messageType": MESSAGES, "body": json.dumps(body)}
            self.messages.append(message)
        self.changed.notify_all()

    # -- routes --

    def handle_request(self, method: str, target: str, headers: dict[str, str], body: Any) -> tuple[int, Any]:
        parts = urlsplit(target)
        query = {name: values[0] for name, values in parse_qs(parts.query).items()}
        for route_method, pattern, route in self._list_routes():
            if route_method == method and (match := re.fullmatch(pattern, parts.path)):
                status, payload = route(*match.groups(), headers=headers, body=body, query=query)
                assert_valid_exchange(DESCRIPTION, f"{method} {parts.path}", query, body, status, payload)
                return status, payload
        raise ServiceError(404, "NotFound")

    def _list_routes(self) -> list[tuple[str, str, Any]]:
        sets, pool = f"{TENANT}/_apis/runtime/runnerscalesets", f"{TENANT}/_apis/distributedtask/pools/0/agents"
        return [
            ("GET", "/users/([^/]+)", self._get_account),
            ("GET", "/orgs/acme/actions/runner-groups", self._list_groups),
            ("GET", "/orgs/acme/actions/runners", self._list_runners),
            ("POST", "/orgs/acme/actions/runners/registration-token", self._create_registration_token),
            ("POST", "/actions/runner-registration", self._register),
            ("GET", sets, self._find_set),
            ("POST", sets, self._create_set),
            ("POST", f"{sets}/1/sessions", self._open_session),
            ("PATCH", f"{sets}/1/sessions/(.+)", self._renew_session),
            ("DELETE", f"{sets}/1/sessions/(.+)", self._close_session),
            ("POST", f"{sets}/1/acquirejobs", self._acquire),
            ("POST", f"{sets}/1/generatejitconfig", self._generate_jit_config),
            ("DELETE", f"{pool}/(.+)", self._remove_runner),
            ("GET", "/queue", self._poll),
            ("DELETE", "/queue/(.+)", self._delete_message),
            ("POST", "/runner/(.+)/take", self._take_job),
            ("POST", "/runner/(.+)/done", self._complete_job),
        ]

    def _get_account(self, name: str, **_: Any) -> tuple[int, Any]:
        kind = "Organization" if name == "acme" else "User"
        return 200, DESCRIPTION.fill_required("public-user", {"login": name, "type": kind})

    def _list_groups(self, **_: Any) -> tuple[int, Any]:
        payload = {"id": 1, "name": "Default", "allows_public_repositories": self.public_allowed}
        return 200, {"total_count": 1, "runner_groups": [DESCRIPTION.fill_required("runner-groups-org", payload)]}

    def _list_runners(self, **_: Any) -> tuple[int, Any]:
        return 200, {"total_count": len(self.runners), "runners": list(self.runners.values())}

    def _create_registration_token(self, headers: dict[str, str], **_: Any) -> tuple[int, Any]:
        if headers.get("authorization") != "Bearer secret-token":
            raise ServiceError(401)
        return 201, {"token": "registration", "expires_at": "2099-01-01T00:00:00Z"}

    def _register(self, headers: dict[str, str], body: Any, **_: Any) -> tuple[int, Any]:
        if headers.get("authorization") != "RemoteAuth registration" or body["runner_event"] != "register":
            raise ServiceError(400)
        if self.unknown_token_tries > 0:
            self.unknown_token_tries -= 1
            raise ServiceError(401)
        payload = base64.urlsafe_b64encode(json.dumps({"exp": unix_ms() / 1000 + 3600}).encode()).decode().rstrip("=")
        return 200, {"url": f"{self.url}{TENANT}/", "token": f"head.{payload}.signature"}

    def _find_set(self, query: dict[str, str], **_: Any) -> tuple[int, Any]:
        matching = [scale_set for scale_set in self.scale_sets if scale_set["name"] == query["name"]]
        return 200, {"count": len(matching), "value": matching}

    def _create_set(self, body: Any, **_: Any) -> tuple[int, Any]:
        self.scale_sets.append({"id": 1, **body})
        return 200, self.scale_sets[-1]

    def _open_session(self, body: Any, **_: Any) -> tuple[int, Any]:
        if self.session is not None and time.monotonic() < self.last_poll_at + self.session_s:
            raise ServiceError(409, "RunnerScaleSetSessionConflictException")
        self.last_poll_at = time.monotonic()
        self.listeners.append(body["ownerName"])
        self.session = {"sessionId": f"session-{len(self.listeners)}", "ownerName": body["ownerName"]}
        return 200, self._serialize_session()

    def _serialize_session(self) -> dict[str, Any]:
        queue = {"messageQueueUrl": f"{self.url}/queue?x=1", "messageQueueAccessToken": f"queue-{self._queue_tokens}"}
        return {**(self.session or {}), **queue, "statistics": self.get_statistics()}

    def _renew_session(self, session: str, **_: Any) -> tuple[int, Any]:
        if self.session is None or self.session["sessionId"] != session:
            raise ServiceError(404, "RunnerScaleSetSessionNotFoundException")
        return 200, self._serialize_session()

    def _close_session(self, session: str, **_: Any) -> tuple[int, Any]:
        if self.session is not None and self.session["sessionId"] == session:
            self.session = None
        return 204, None

    def _poll(self, headers: dict[str, str], query: dict[str, str], **_: Any) -> tuple[int, Any]:
        if headers["authorization"] != f"Bearer queue-{self._queue_tokens}":
            raise ServiceError(401)
        self.last_poll_at = time.monotonic()
        self.capacity = int(headers["x-scalesetmaxcapacity"])
        self._fail_timed_out_jobs()
        self._assign()
        last_id = int(query.get("lastMessageId", 0))

        def find_next_message() -> dict[str, Any] | None:
            return next((queued for queued in self.messages if queued["messageId"] > last_id), None)

        message = self.changed.wait_for(find_next_message, self.poll_s)
        return (200, {**message, "statistics": self.get_statistics()}) if message else (202, None)

    def _delete_message(self, message: str, **_: Any) -> tuple[int, Any]:
        if not self.repeat_messages:
            self.messages = [queued for queued in self.messages if queued["messageId"] != int(message)]
        return 204, None

    def _acquire(self, body: Any, **_: Any) -> tuple[int, Any]:
        if any(self.jobs[id_].state == "completed" for id_ in body):
            raise ServiceError(400, "JobNotFoundException")
        return 200, {"count": len(body), "value": body}

    def _generate_jit_config(self, body: Any, **_: Any) -> tuple[int, Any]:
        name = body["name"]
        if name in self.runners:
            raise ServiceError(409, "AgentExistsException")
        self.runners[name] = {"id": 1000 + len(self.requests), "name": name, "os": "linux", "status": "offline"}
        self.runners[name] |= {"busy": False, "labels": []}
        config = base64.b64encode(json.dumps({"url": self.url, "name": name}).encode()).decode()
        return 200, {"runner": self.runners[name], "encodedJITConfig": config}

    def _remove_runner(self, id_: str, **_: Any) -> tuple[int, Any]:
        name = next((name for name, runner in self.runners.items() if runner["id"] == int(id_)), None)
        if name is None:
            raise ServiceError(404, "AgentNotFoundException")
        if self.runners[name]["busy"]:
            raise ServiceError(400, "JobStillRunningException")
        del self.runners[name]
        self.changed.notify_all()
        return 204, None

    # -- routes for the fake runner --

    def _take_job(self, name: str, **_: Any) -> tuple[int, Any]:
        """Wait for a job for the runner. The job is None if the runner is removed or the wait times out."""
        if name not in self.runners or self.runners[name]["status"] == "online":
            raise ServiceError(409, "TaskAgentSessionConflictException")
        self.runners[name]["status"] = "online"
        self.changed.notify_all()

        def find_assigned_job() -> ScaleSetJob | None:
            return next((job for job in self.jobs.values() if job.state == "assigned"), None)

        self.changed.wait_for(lambda: find_assigned_job() or name not in self.runners, 60.0)
        job = find_assigned_job()
        if job is None or name not in self.runners:
            return 200, {"job": None}
        self.runners[name]["busy"] = True
        job.state, job.started_at = "running", time.monotonic()
        job.runners.append(name)
        self._enqueue_message("JobStarted", job, runnerName=name)
        return 200, {"job": job.id}

    def _complete_job(self, name: str, body: Any, **_: Any) -> tuple[int, Any]:
        job = self.jobs[body["job"]]
        if job.state == "completed":
            raise ServiceError(410)
        job.state = "completed"
        self.runners.pop(name, None)
        self._enqueue_message("JobCompleted", job, runnerName=name, result="succeeded")
        self._assign()
        return 200, {}
