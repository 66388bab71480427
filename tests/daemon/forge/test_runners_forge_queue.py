"""The jobs and runners of Gitea and Forgejo, against doubles that hold both sides to the published descriptions."""

import json
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager

import pytest
from trio.testing import MockClock

from coterie.forge.api import GitHubApi
from coterie.forge.hosts import ForgeKind, Host
from coterie.forge.responses import ApiError
from coterie.forge.runners.forge_queue import PolledJobQueue
from coterie.forge.runners.messages import QueueUpdate
from coterie.forge.runners.scopes import RunnerScope
from coterie.forge.tokens import Token
from support.fake_forge.forge_runners import FakeForgeRunners

KINDS = pytest.mark.parametrize("kind", ["gitea", "forgejo"])


@asynccontextmanager
async def queue_of(double: FakeForgeRunners, kind: ForgeKind) -> AsyncGenerator[PolledJobQueue]:
    host = Host("git.test", kind, "https://git.test", "https://git.test/api/v1")
    async with double.make_client() as http:
        yield PolledJobQueue(
            RunnerScope(host, "team"), GitHubApi(host, Token("secret", "a test"), http), http, "coterie", "coterie-ab-"
        )


@KINDS
async def test_jobs_for_our_label_alone_are_counted_with_those_that_our_runners_have(
    kind: ForgeKind, autojump_clock: MockClock
) -> None:
    double = FakeForgeRunners(kind)
    double.queue_job("coterie")
    double.queue_job("Coterie", "gpu")
    double.queue_job("docker")
    double.queue_job("coterie", status="success")
    async with queue_of(double, kind) as queue, queue.open_session() as first:
        assert first == QueueUpdate(1)
        for name in ("coterie-ab-1", "builder"):
            await queue.prepare(name)
        for runner in double.runners:
            runner |= {"status": "active"} if kind == "forgejo" else {"status": "online", "busy": True}
        assert await queue.receive(5) == QueueUpdate(2, started=("coterie-ab-1",))


@KINDS
async def test_a_registration_is_for_one_job_and_holds_no_token_of_the_place(
    kind: ForgeKind, autojump_clock: MockClock
) -> None:
    async with queue_of(FakeForgeRunners(kind), kind) as queue:
        start = await queue.prepare("coterie-ab-1")
    assert start.options == {"kind": kind}
    assert json.loads(start.secret) == {
        "id": 1,
        "uuid": "uuid-1",
        "name": "coterie-ab-1",
        "token": "token-1",
        "address": "https://git.test",
        "labels": ["coterie:host"],
        "ephemeral": True,
    }


@KINDS
async def test_idle_runners_can_be_taken_off_and_busy_ones_stay(kind: ForgeKind, autojump_clock: MockClock) -> None:
    double = FakeForgeRunners(kind)
    async with queue_of(double, kind) as queue:
        for name in ("idle", "busy"):
            await queue.prepare(name)
        double.runners[1] |= {"status": "active"} if kind == "forgejo" else {"status": "online", "busy": True}
        idle, busy = await queue.list_runners()
        assert not idle.online
        assert busy.online
        assert await queue.remove(idle)
        assert await queue.remove(idle)  # it is gone, and that was wanted
        assert not await queue.remove(busy)
        assert [runner["name"] for runner in double.runners] == ["busy"]


async def test_a_refused_registration_says_why(autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch) -> None:
    double = FakeForgeRunners("gitea")
    monkeypatch.setattr(double, "_register", lambda wanted: None)
    async with queue_of(double, "gitea") as queue:
        with pytest.raises(ApiError, match="does not say which"):
            await queue.prepare("one")


async def test_a_registration_token_that_was_reset_is_asked_for_anew(autojump_clock: MockClock) -> None:
    double = FakeForgeRunners("gitea")
    async with queue_of(double, "gitea") as queue:
        await queue.prepare("one")
        double.registration_token = "of-today"
        with pytest.raises(ApiError, match="runner registration token"):
            await queue.prepare("two")
        await queue.prepare("two")
    assert [runner["name"] for runner in double.runners] == ["one", "two"]
