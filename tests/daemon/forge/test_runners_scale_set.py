"""The client of GitHub's service for scale sets, against a double that has its manners."""

import json
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager

import pytest
import trio

from coterie.forge.api import GitHubApi, http_client
from coterie.forge.hosts import Host
from coterie.forge.responses import ApiError
from coterie.forge.runners.actions_service import ActionsService
from coterie.forge.runners.messages import QueueUpdate, parse_queue_message
from coterie.forge.runners.ports import RunnerNameTaken
from coterie.forge.runners.scale_set import ScaleSet
from coterie.forge.runners.scopes import RunnerScope, parse_scope, require_private
from coterie.forge.tokens import Token
from coterie.system.wall_clock import unix_ms
from coterie_protocols.errors import NotAllowed, UserError
from support.fake_forge.scale_set import FakeScaleSet
from support.fake_forge.scale_set_server import serve_fake_scale_set


@asynccontextmanager
async def _queue(double: FakeScaleSet, listener: str = "one", waits: list[str] | None = None):
    async with _service(double) as service:
        told = [] if waits is None else waits
        yield ScaleSet(service, "coterie", listener, retry_s=0.05, on_wait=told.append)


@asynccontextmanager
async def _service(double: FakeScaleSet, token: str = "secret-token") -> AsyncGenerator[ActionsService]:
    host = Host("github.test", "github", "https://github.test", double.url)
    async with http_client() as http:
        api = GitHubApi(host, Token(token, "GH_TOKEN"), http)
        yield ActionsService(RunnerScope(host, "acme"), api, http, unix_ms)


async def test_a_queued_job_is_heard_of_and_counted() -> None:
    with serve_fake_scale_set() as double:
        double.queue_jobs()
        async with _queue(double) as queue, queue.open_session() as first:
            assert first == QueueUpdate(0)  # nothing is assigned before somebody has room for it
            assert await queue.receive(5) == QueueUpdate(1)
            assert double.capacity == 5


async def test_a_quiet_poll_brings_no_news() -> None:
    with serve_fake_scale_set(poll_s=0.01) as double:
        async with _queue(double) as queue, queue.open_session():
            assert await queue.receive(1) is None


async def test_a_message_is_deleted_once_it_was_read() -> None:
    with serve_fake_scale_set(poll_s=0.01) as double:
        double.queue_jobs()
        async with _queue(double) as queue, queue.open_session():
            assert await queue.receive(1) is not None
            assert not double.messages
            assert await queue.receive(1) is None


async def test_offered_jobs_are_accepted_and_those_that_are_gone_hold_nobody_up() -> None:
    with serve_fake_scale_set(poll_s=0.05) as double:
        there, gone = double.queue_jobs(2)
        gone.state = "completed"
        async with _queue(double) as queue, queue.open_session():
            for job in (there, gone):
                double.offer(job)
                assert await queue.receive(0) is not None
            assert sum("acquirejobs" in asked for asked in double.requests) == 2
            assert await queue.receive(0) is None
            assert not double.messages


async def test_a_second_listener_waits_until_the_first_has_ended() -> None:
    waits = _Waits()
    with serve_fake_scale_set() as double:
        async with _queue(double) as first, _queue(double, "two", waits) as second, trio.open_nursery() as nursery:
            async with first.open():
                nursery.start_soon(_listen_once, second)
                await waits.begun.wait()
                assert double.listeners == ["one"]
        assert double.listeners == ["one", "two"]
        assert "RunnerScaleSetSessionConflictException" in waits[0]


class _Waits(list[str]):
    """The reasons for which a listener waits. A test can wait for the first."""

    def __init__(self) -> None:
        self.begun = trio.Event()

    def append(self, why: str) -> None:
        super().append(why)
        self.begun.set()


async def _listen_once(queue: ScaleSet) -> None:
    async with queue.open_session():
        pass


async def test_an_ended_token_of_the_queue_is_renewed() -> None:
    with serve_fake_scale_set(poll_s=0.01) as double:
        async with _queue(double) as queue, queue.open_session():
            double.expire_queue_token()
            double.queue_jobs()
            assert await queue.receive(1) == QueueUpdate(1)


async def test_the_scale_set_of_last_time_is_used_again() -> None:
    with serve_fake_scale_set() as double:
        for _ in range(2):
            async with _queue(double) as queue:
                await _listen_once(queue)
        assert [each["name"] for each in double.scale_sets] == ["coterie"]
        assert double.scale_sets[0]["RunnerSetting"]["disableUpdate"]


async def test_a_name_that_is_taken_is_told_apart() -> None:
    with serve_fake_scale_set() as double:
        async with _queue(double) as queue, queue.open_session():
            start = await queue.prepare("a")
            assert start.secret
            assert start.secret not in repr(start)
            with pytest.raises(RunnerNameTaken):
                await queue.prepare("a")


async def test_an_idle_runner_can_be_removed_and_a_busy_one_stays() -> None:
    with serve_fake_scale_set() as double:
        async with _queue(double) as queue, queue.open_session():
            await queue.prepare("idle")
            await queue.prepare("busy")
            double.runners["busy"]["busy"] = True
            idle, busy = await queue.list_runners()
            assert await queue.remove(idle)
            assert not await queue.remove(busy)
            assert await queue.remove(idle)  # it is gone, and that was wanted
            assert list(double.runners) == ["busy"]


async def test_a_wrong_token_is_refused_with_a_hint() -> None:
    with serve_fake_scale_set() as double:
        async with _service(double, "another-token") as service:
            with pytest.raises(ApiError) as caught:
                await _listen_once(ScaleSet(service, "coterie", "one"))
            assert "GH_TOKEN" in caught.value.hint


async def test_an_organisation_whose_runners_serve_public_repositories_is_refused() -> None:
    with serve_fake_scale_set() as double:
        async with _service(double) as service:
            await require_private(service.scope, service.api)
            double.public_allowed = True
            with pytest.raises(NotAllowed, match="anybody's pull request"):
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


@pytest.mark.parametrize("document", [None, {}, {"messageId": 1, "body": "no JSON"}, {"messageId": 1, "body": "[1]"}])
def test_a_message_that_makes_no_sense_is_an_error_of_the_service(document: object) -> None:
    with pytest.raises(ApiError, match="cannot be read"):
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
def test_a_place_is_an_organisation_or_one_repository(text: str, name: str, path: str) -> None:
    place = parse_scope(text, {})
    assert (str(place), place.path) == (name, path)


def test_a_place_that_is_none_is_refused() -> None:
    with pytest.raises(UserError):
        parse_scope("a b", {})
