"""Tests for Gitea and Forgejo job queues, against fakes that validate both sides against the API descriptions."""

import json
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager

import pytest
from trio.testing import MockClock

from coterie.features.runners.forge_queue import PolledJobQueue
from coterie.features.runners.messages import QueueUpdate
from coterie.features.runners.scopes import RunnerScope
from coterie.forge.client.api import GitHubApi
from coterie.forge.client.responses import ApiError
from coterie.forge.credentials.tokens import Token
from coterie.forge.hosts import Host
from coterie_protocols.dialects import ForgeKind
from support.fake_forge.forge_runners import FakeForgeRunners

KINDS = pytest.mark.parametrize("kind", ["gitea", "forgejo"])


@asynccontextmanager
async def open_queue(forge: FakeForgeRunners, kind: ForgeKind) -> AsyncGenerator[PolledJobQueue]:
    host = Host("git.test", kind, "https://git.test", "https://git.test/api/v1")
    async with forge.make_client() as http:
        yield PolledJobQueue(
            RunnerScope(host, "team"), GitHubApi(host, Token("secret", "a test"), http), http, "coterie", "coterie-ab-"
        )


@KINDS
async def test_demand_counts_matching_jobs_and_own_busy_runners(kind: ForgeKind, autojump_clock: MockClock) -> None:
    forge = FakeForgeRunners(kind)
    forge.queue_job("coterie")
    forge.queue_job("Coterie", "gpu")
    forge.queue_job("docker")
    forge.queue_job("coterie", status="success")
    async with open_queue(forge, kind) as queue, queue.open_session() as first:
        assert first == QueueUpdate(1)
        for name in ("coterie-ab-1", "builder"):
            await queue.prepare(name)
        for runner in forge.runners:
            runner |= {"status": "active"} if kind == "forgejo" else {"status": "online", "busy": True}
        assert await queue.receive(5) == QueueUpdate(2, started=("coterie-ab-1",))


@KINDS
async def test_a_registration_is_ephemeral_and_omits_the_api_token(kind: ForgeKind, autojump_clock: MockClock) -> None:
    async with open_queue(FakeForgeRunners(kind), kind) as queue:
        launch = await queue.prepare("coterie-ab-1")
    assert launch.options == {"kind": kind}
    assert json.loads(launch.secret) == {
        "id": 1,
        "uuid": "uuid-1",
        "name": "coterie-ab-1",
        "token": "token-1",
        "address": "https://git.test",
        "labels": ["coterie:host"],
        "ephemeral": True,
    }


@KINDS
async def test_idle_runners_can_be_removed_but_busy_ones_cannot(kind: ForgeKind, autojump_clock: MockClock) -> None:
    forge = FakeForgeRunners(kind)
    async with open_queue(forge, kind) as queue:
        for name in ("idle", "busy"):
            await queue.prepare(name)
        forge.runners[1] |= {"status": "active"} if kind == "forgejo" else {"status": "online", "busy": True}
        idle, busy = await queue.list_runners()
        assert not idle.online
        assert busy.online
        assert await queue.remove(idle)
        assert await queue.remove(idle)  # Removal is idempotent.
        assert not await queue.remove(busy)
        assert [runner["name"] for runner in forge.runners] == ["busy"]


async def test_a_rejected_registration_is_reported(autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch) -> None:
    forge = FakeForgeRunners("gitea")
    monkeypatch.setattr(forge, "_register", lambda request: None)
    async with open_queue(forge, "gitea") as queue:
        with pytest.raises(ApiError, match="incomplete runner registration"):
            await queue.prepare("one")


async def test_a_reset_registration_token_is_fetched_again(autojump_clock: MockClock) -> None:
    forge = FakeForgeRunners("gitea")
    async with open_queue(forge, "gitea") as queue:
        await queue.prepare("one")
        forge.registration_token = "of-today"
        with pytest.raises(ApiError, match="runner registration token"):
            await queue.prepare("two")
        await queue.prepare("two")
    assert [runner["name"] for runner in forge.runners] == ["one", "two"]
