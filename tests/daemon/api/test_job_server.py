"""Tests for the lifetime of a job's credential, and for the permissions that its submissions need."""

from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest
import trio
import trio.testing

from coterie.api.job_server import JobApiServer
from coterie.client.calls.client import DaemonNotRunning, find_client
from coterie.client.calls.connection import RequestRejected
from coterie.cluster.tasks import job_tasks
from coterie.cluster.tasks.job_tasks import JobTasks
from coterie.cluster.tasks.views import TaskRequest
from coterie.node.ports.job_api import JobIdentity
from coterie_protocols.clock.ops import Submit
from coterie_protocols.errors import NotAllowed
from coterie_protocols.policy import ALLOW_ALL, Policy, find_policy_violation
from coterie_protocols.scheduling.claims.task_facts import collect_task_facts
from coterie_protocols.scheduling.claims.workers import build_worker_task

JOB = JobIdentity("run", ("alice",), lambda text: False)


def make_service(submitters: tuple[str, ...] = ("alice", "machine")) -> Mock:
    service = Mock(submit=AsyncMock(return_value=Mock(parent_run=JOB.run)), list_recent=Mock(return_value=()))
    service.peer.node.me = "machine"
    service.peer.node.members = Mock(may=lambda peer, role: peer in submitters, get_name=str)
    return service


async def test_credential_expires_with_the_job(tmp_path: Path, monkeypatch, nursery: trio.Nursery) -> None:
    path = tmp_path / ("long" * 30) / "socket"  # exceeds the limit for socket addresses
    path.parent.mkdir()
    monkeypatch.delenv("COTERIE_SOCKET", raising=False)
    monkeypatch.setenv("COTERIE_JOB_SOCKET", str(path))
    server = JobApiServer(make_service(), lambda: ALLOW_ALL)
    nursery.start_soon(server.run)
    async with server.open(path, JOB) as token:
        monkeypatch.setenv("COTERIE_JOB_TOKEN", token)
        client = find_client(None)
        assert (await trio.to_thread.run_sync(client.tasks, 1))["tasks"] == []
    await trio.testing.wait_all_tasks_blocked()
    with pytest.raises(DaemonNotRunning):
        await trio.to_thread.run_sync(client.tasks, 1)
    path.unlink()
    async with server.open(path, JOB):  # the next job gets the same workspace
        with pytest.raises(RequestRejected, match="does not have this job's token"):
            await trio.to_thread.run_sync(client.tasks, 1)


@pytest.mark.parametrize(
    ("submitters", "policy", "message"),
    [
        (("machine",), ALLOW_ALL, "alice lacks the `submit` role"),
        (("alice",), ALLOW_ALL, "machine lacks the `submit` role"),
        (("alice", "machine"), Policy(events=("push",)), "the event task is not allowed"),
        (("alice", "machine"), Policy(submitters=("machine",)), "its submitter is not allowed"),
    ],
)
async def test_submission_needs_roles_and_policy(submitters: tuple[str, ...], policy: Policy, message: str) -> None:
    service = make_service(submitters)
    with pytest.raises(NotAllowed, match=message):
        await JobTasks(service, policy, JOB).submit(TaskRequest("task"))
    service.submit.assert_not_called()


async def test_submissions_are_limited(monkeypatch) -> None:
    monkeypatch.setattr(job_tasks, "JOB_TASKS_MAX", 1)
    tasks = JobTasks(make_service(), ALLOW_ALL, JOB)
    await tasks.submit(TaskRequest("first"))
    with pytest.raises(NotAllowed, match="at most 1 tasks"):
        await tasks.submit(TaskRequest("second"))


async def test_other_machines_apply_their_policy_to_the_submitter_of_the_run() -> None:
    service, spec = make_service(), build_worker_task(())
    await JobTasks(service, ALLOW_ALL, JOB).submit(TaskRequest("task"))
    op = Submit("task", "task", b"", None, service.submit.call_args.args[1], 3.0, "job", "normal", 0, (spec,))
    facts = collect_task_facts(op, ("machine",), spec)
    assert "its submitter" in find_policy_violation(Policy(submitters=("machine",)), facts)
    assert find_policy_violation(Policy(submitters=("alice", "machine")), facts) == ""
