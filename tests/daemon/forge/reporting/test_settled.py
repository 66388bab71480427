"""Tests of what the reporting service asks the forge after a restart."""

from contextlib import asynccontextmanager
from types import SimpleNamespace

import httpx
import pytest
import trio

from bench.busy_account import TOKEN, BusyAccount
from coterie.forge.reporting.duties import Election, RepositoryDuty
from coterie.forge.reporting.service import CommitReportingService, ReportingSettings
from coterie.forge.reporting.settled import SettledFile
from support.local_singleton_tasks import LocalSingletonTasks

SHORT = {"lint": 5.0}


@pytest.fixture
async def account(monkeypatch):
    account = BusyAccount()
    transport, headers = account.forge.make_transport(), {"User-Agent": "test"}
    monkeypatch.setattr(
        "coterie.forge.reporting.service.http_client", lambda: httpx.AsyncClient(transport=transport, headers=headers)
    )

    async def run_at_once(function, *arguments):  # the virtual clock would not wait for a thread
        function(*arguments)

    monkeypatch.setattr(trio.to_thread, "run_sync", run_at_once)
    return account


@asynccontextmanager
async def run_service(account, path):
    async def find_access(_):
        return SimpleNamespace(host=account.host, token=TOKEN, repository=SimpleNamespace(full_name="acme/app"))

    settings, tasks = ReportingSettings((), None), LocalSingletonTasks()
    service = CommitReportingService(
        settings, account.node, account, tasks, find_access, settled_file=SettledFile(path)
    )
    account.forge.requests.clear()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(service.run)
        yield
        await trio.sleep(20)
        nursery.cancel_scope.cancel()


def list_read(account):
    return {item.target.split("/")[-2] for item in account.forge.requests if "/commits/" in item.target}


async def test_a_restart_reads_only_the_commits_that_were_not_settled(account, tmp_path, autojump_clock):
    async with account.start():
        await account.add("acme/app", is_reported=False)
        async with run_service(account, tmp_path / "settled"):
            await account.push("acme/app", SHORT)
            unfinished = await account.push("acme/app", {"test": 25.0})
        assert account.get_states(unfinished) == {"test": "pending"}
        missed = await account.push("acme/app", SHORT)
        await trio.sleep(10)
        async with run_service(account, tmp_path / "settled"):
            pass
        assert list_read(account) == {unfinished.sha, missed.sha}
        assert {state for push in account.pushes.values() for state in account.get_states(push).values()} == {"success"}
        async with run_service(account, tmp_path / "settled"):
            pass
        assert account.forge.requests == []


@pytest.mark.parametrize("change", ["another reporter", "a damaged file"])
async def test_a_restart_reads_a_settled_commit_in_case_of_doubt(
    account, tmp_path, monkeypatch, autojump_clock, change
):
    async with account.start():
        await account.add("acme/app", is_reported=False)
        async with run_service(account, tmp_path / "settled"):
            push = await account.push("acme/app", SHORT)
        if change == "another reporter":
            monkeypatch.setattr(RepositoryDuty, "elect", lambda *_, **__: Election(is_elected=True, is_shared=True))
        else:
            (tmp_path / "settled").write_bytes(b"\xff\0")
        async with run_service(account, tmp_path / "settled"):
            pass
        assert list_read(account) == {push.sha}
