"""Tests for the client of GitHub's runner scale set service, against a fake of that service."""

import json
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager

import pytest
import trio

from coterie.features.runners.actions_service import ActionsService
from coterie.features.runners.messages import QueueUpdate, parse_queue_message
from coterie.features.runners.ports import RunnerNameTaken
from coterie.features.runners.scale_set import ScaleSet
from coterie.features.runners.scopes import RunnerScope, parse_scope, require_private
from coterie.forge.client.api import GitHubApi, http_client
from coterie.forge.client.responses import ApiError
from coterie.forge.credentials.tokens import Token
from coterie.forge.hosts import Host
from coterie.system.wall_clock import unix_ms
from coterie_protocols.errors import NotAllowed, UserError
from support.fake_forge.scale_set import FakeScaleSet
from support.fake_forge.scale_set_server import serve_fake_scale_set


@asynccontextmanager
async def _queue(fake: FakeScaleSet, listener: str = "one", waits: list[str] | None = None):
    async with _service(fake) as service:
        reasons = [] if waits is None else waits
        yield ScaleSet(service, "coterie", listener, retry_s=0.05, on_wait=reasons.append)


@asynccontextmanager
async def _service(fake: FakeScaleSet, token: str = "secret-token") -> AsyncGenerator[ActionsService]:
    host = Host("github.test", "github", "https://github.test", fake.url)
    async with http_client() as http:
        api = GitHubApi(host, Token(token, "GH_TOKEN"), http)
        yield ActionsService(RunnerScope(host, "acme"), api, http, unix_ms)


@pytest.mark.slow
async def test_a_queued_job_is_received_and_counted() -> None:
    with serve_fake_scale_set() as fake:
        fake.queue_jobs()
        async with _queue(fake) as queue, queue.open_session() as first:
            assert first == QueueUpdate(0)  # Jobs are assigned only after capacity is reported.
            assert await queue.receive(5) == QueueUpdate(1)
            assert fake.capacity == 5


@pytest.mark.slow
async def test_an_empty_poll_returns_none() -> None:
    with serve_fake_scale_set(poll_s=0.01) as fake:
        async with _queue(fake) as queue, queue.open_session():
            assert await queue.receive(1) is None


@pytest.mark.slow
async def test_a_message_is_deleted_once_it_was_read() -> None:
    with serve_fake_scale_set(poll_s=0.01) as fake:
        fake.queue_jobs()
        async with _queue(fake) as queue, queue.open_session():
            assert await queue.receive(1) is not None
            assert not fake.messages
            assert await queue.receive(1) is None


@pytest.mark.slow
async def test_offered_jobs_are_acquired_and_completed_ones_do_not_block() -> None:
    with serve_fake_scale_set(poll_s=0.05) as fake:
        available, completed = fake.queue_jobs(2)
        completed.state = "completed"
        async with _queue(fake) as queue, queue.open_session():
            for job in (available, completed):
                fake.offer(job)
                assert await queue.receive(0) is not None
            assert sum("acquirejobs" in request for request in fake.requests) == 2
            assert await queue.receive(0) is None
            assert not fake.messages


@pytest.mark.slow
async def test_a_second_listener_waits_until_the_first_has_ended() -> None:
    waits = _Waits()
    with serve_fake_scale_set() as fake:
        async with _queue(fake) as first, _queue(fake, "two", waits) as second, trio.open_nursery() as nursery:
            async with first.open_session():
                nursery.start_soon(_listen_once, second)
                await waits.started.wait()
                assert fake.listeners == ["one"]
        assert fake.listeners == ["one", "two"]
        assert "RunnerScaleSetSessionConflictException" in waits[0]


class _Waits(list[str]):
    """The reasons why a listener is waiting. `started` is set when the first is added."""

    def __init__(self) -> None:
        self.started = trio.Event()

    def append(self, reason: str) -> None:
        super().append(reason)
        self.started.set()


async def _listen_once(queue: ScaleSet) -> None:
    async with queue.open_session():
        pass


@pytest.mark.slow
async def test_an_expired_queue_token_is_renewed() -> None:
    with serve_fake_scale_set(poll_s=0.01) as fake:
        async with _queue(fake) as queue, queue.open_session():
            fake.expire_queue_token()
            fake.queue_jobs()
            assert await queue.receive(1) == QueueUpdate(1)


@pytest.mark.slow
async def test_an_existing_scale_set_is_reused() -> None:
    with serve_fake_scale_set() as fake:
        for _ in range(2):
            async with _queue(fake) as queue:
                await _listen_once(queue)
        assert [scale_set["name"] for scale_set in fake.scale_sets] == ["coterie"]
        assert fake.scale_sets[0]["RunnerSetting"]["disableUpdate"]


@pytest.mark.slow
async def test_a_duplicate_runner_name_is_rejected() -> None:
    with serve_fake_scale_set() as fake:
        async with _queue(fake) as queue, queue.open_session():
            launch = await queue.prepare("a")
            assert launch.secret
            assert launch.secret not in repr(launch)
            with pytest.raises(RunnerNameTaken):
                await queue.prepare("a")


@pytest.mark.slow
async def test_an_idle_runner_can_be_removed_and_a_busy_one_stays() -> None:
    with serve_fake_scale_set() as fake:
        async with _queue(fake) as queue, queue.open_session():
            await queue.prepare("idle")
            await queue.prepare("busy")
            fake.runners["busy"]["busy"] = True
            idle, busy = await queue.list_runners()
            assert await queue.remove(idle)
            assert not await queue.remove(busy)
            assert await queue.remove(idle)  # Removal is idempotent.
            assert list(fake.runners) == ["busy"]


async def test_a_wrong_token_is_rejected_with_a_hint() -> None:
    with serve_fake_scale_set() as fake:
        async with _service(fake, "another-token") as service:
            with pytest.raises(ApiError) as caught:
                await _listen_once(ScaleSet(service, "coterie", "one"))
            assert "GH_TOKEN" in caught.value.hint


async def test_an_organization_that_allows_public_repositories_is_rejected() -> None:
    with serve_fake_scale_set() as fake:
        async with _service(fake) as service:
            await require_private(service.scope, service.api)
            fake.public_allowed = True
            with pytest.raises(NotAllowed, match="anyone's pull request"):
                await require_private(service.scope, service.api)


def test_a_cancelled_job_has_no_runner_and_statistics_may_lag_behind_a_message() -> None:
    jobs = [
        {"messageType": "JobAvailable", "runnerRequestId": 7},
        {"messageType": "JobAssigned", "runnerRequestId": 8},
        {"messageType": "JobStarted", "runnerRequestId": 9, "runnerName": "a"},
        {"messageType": "JobCompleted", "runnerRequestId": 10, "runnerName": "", "result": "canceled"},
        {"messageType": "JobOfTomorrow"},
    ]
    statistics = {"totalAssignedJobs": 0}
    message = parse_queue_message({"messageId": 3, "body": json.dumps(jobs), "statistics": statistics})
    assert (message.id, message.offered, message.update) == (3, (7,), QueueUpdate(1, started=("a",)))


def test_jobs_without_a_request_id_are_counted_separately() -> None:
    kinds = {"a": "JobAssigned", "b": "JobAssigned", "c": "JobCompleted"}
    jobs = [{"messageType": kind, "runnerRequestId": 0, "jobId": job} for job, kind in kinds.items()]
    assert parse_queue_message({"messageId": 3, "body": json.dumps(jobs)}).update.demand == 2


@pytest.mark.parametrize("document", [None, {}, {"messageId": 1, "body": "no JSON"}, {"messageId": 1, "body": "[1]"}])
def test_a_malformed_message_raises_an_api_error(document: object) -> None:
    with pytest.raises(ApiError, match="malformed message"):
        parse_queue_message(document)


@pytest.mark.parametrize(
    ("text", "name", "path"),
    [
        ("acme", "github.com/acme", "/orgs/acme"),
        ("acme/app", "github.com/acme/app", "/repos/acme/app"),
        ("github.com/acme", "github.com/acme", "/orgs/acme"),
        ("github.com/acme/app.js", "github.com/acme/app.js", "/repos/acme/app.js"),
        ("https://git.example.org/team/app/", "git.example.org/team/app", "/repos/team/app"),
    ],
)
def test_a_scope_is_an_organization_or_a_repository(text: str, name: str, path: str) -> None:
    scope = parse_scope(text, {})
    assert (str(scope), scope.path) == (name, path)


def test_an_invalid_scope_is_rejected() -> None:
    with pytest.raises(UserError):
        parse_scope("a b", {})
