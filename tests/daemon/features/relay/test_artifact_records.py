"""Tests the order and the expiry of the artifacts that a job lists."""

import json
from dataclasses import replace
from unittest.mock import AsyncMock, Mock

import pytest

from coterie.cluster.runs.missing_blobs import FileGone
from coterie.features.relay.grant import RelayError
from coterie.features.relay.records.call import PAGE_SIZE_MAX, RecordCall
from coterie.features.relay.records.history import History
from coterie.features.relay.records.runs import RunRecords
from coterie.system.wall_clock import format_forge_time
from coterie_protocols.clock.ops import Artifact, Rerun, Saved
from coterie_protocols.replica.queries.runs import RunQueries
from protocols.builders import PLAN, EventBuilder, claim, done, run_of, submit
from protocols.histories import Observer


class AllRuns(History):
    """Treats every run as one of the repository's."""

    def _list_claimed(self, repository):
        return [(run, run.origin) for run in self.host.node.runs.all]

    async def describe(self, repository, run):
        return {"id": run.id, "repository": {}, "head_repository": {}, "head_branch": "", "head_sha": ""}


class Case:
    def __init__(self) -> None:
        self.pen = EventBuilder()
        self.observer = Observer(self.pen.coterie)
        self.host = Mock()
        self.host.node.runs = RunQueries(self.observer.state, Mock())
        self.host.node.members.lacks_privilege.return_value = False
        self.host.blob_fetcher.has_expired = AsyncMock(return_value=False)
        self.records = RunRecords(AllRuns(self.host))
        self.call = RecordCall(Mock(query={}, headers={}, path="/"), "/", "", Mock(), Mock(), Mock(), Mock())

    async def list_artifacts(self) -> list[dict]:
        for event in self.pen.events:
            self.observer.receive(event)
        return json.loads((await self.records.list_artifacts(self.call)).body)["artifacts"]

    async def list_names(self) -> list[str]:
        return [artifact["name"] for artifact in await self.list_artifacts()]


class Job:
    """The only job of a new run. It has one artifact."""

    def __init__(self, case: Case, name: str, rerun: Rerun | None = None) -> None:
        self.pen = case.pen
        self.run = run_of(self.pen.write(1, replace(submit(), rerun=rerun)))
        self.claim = self.pen.write(1, claim(self.run))
        self.artifacts = (Artifact(name, PLAN, 1),)

    def upload(self, time_ms: int) -> "Job":
        self.pen.write(1, Saved(self.run, "t", self.claim.cid, artifacts=self.artifacts), time_ms=time_ms)
        return self

    def end(self, time_ms: int) -> "Job":
        result = replace(done(self.run, self.claim), artifacts=self.artifacts, ended_ms=time_ms)
        self.pen.write(1, result, time_ms=time_ms)
        return self


@pytest.mark.parametrize("second_ms", [20_000, 10_001, 5_000], ids=["later", "same second", "slow system time"])
async def test_the_order_is_that_of_the_uploads_and_not_of_the_runs(second_ms: int) -> None:
    case = Case()
    newer = Job(case, "newer")
    older = Job(case, "older").upload(10_000)
    newer.upload(second_ms).end(30_000)
    assert await case.list_names() == ["newer", "older"]
    older.end(40_000)
    assert await case.list_names() == ["newer", "older"]
    assert (await case.list_artifacts())[1]["created_at"] == format_forge_time(10_000)


async def test_the_newest_upload_is_found_behind_many_later_runs() -> None:
    case = Case()
    irrelevant = Job(case, "ancient").upload(2_000).end(3_000)
    long_job = Job(case, "newest")
    for _ in range(PAGE_SIZE_MAX + 2):
        Job(case, "older").upload(10_000).end(20_000)
    long_job.upload(30_000).end(40_000)
    assert (await case.list_names())[0] == "newest"
    loaded = [call.args[0].id for call in case.host.node.coterie.repositories.is_fetched.call_args_list]
    assert irrelevant.run not in loaded


async def test_a_rerun_makes_an_artifact_newer_only_by_uploading_it_again() -> None:
    case = Case()
    first = previous = Job(case, "rerun").upload(10_000).end(20_000)
    Job(case, "other").upload(30_000).end(40_000)
    for attempt in (2, 3):
        previous = Job(case, "rerun", Rerun(previous.run, attempt, failed=True, first=first.run)).end(50_000)
        assert await case.list_names() == ["other", "rerun"]
    Job(case, "rerun", Rerun(previous.run, 4, first=first.run)).upload(60_000).end(70_000)
    assert await case.list_names() == ["rerun", "other"]


async def test_an_expired_artifact_looks_as_it_does_on_github() -> None:
    case = Case()
    Job(case, "tally").upload(10_000).end(20_000)
    case.host.blob_fetcher.has_expired.return_value = True
    case.call.upstream.resources.enter_async_context.side_effect = FileGone("it was deleted")
    [artifact] = await case.list_artifacts()
    assert artifact["expired"]
    response = await case.records.download_artifact(case.call, str(artifact["id"]))
    assert response.status == 410
    assert json.loads(response.body)["message"].startswith("Artifact has expired")


async def test_a_job_on_a_temporary_machine_gets_no_artifact_of_another_run() -> None:
    case = Case()
    Job(case, "tally").upload(10_000).end(20_000)
    case.host.node.members.lacks_privilege.return_value = True
    [artifact] = await case.list_artifacts()
    with pytest.raises(RelayError, match="--grant files"):
        await case.records.download_artifact(case.call, str(artifact["id"]))
    case.host.daemon.open_artifact.assert_not_called()
