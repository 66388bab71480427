"""Tests for the single comment that shows the failures of a pull request."""

import json
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

import httpx
import pytest

from coterie.cluster.repository_records import save_repository
from coterie.cluster.requests import SubmitRequest
from coterie.features.monitoring.notifications.notification import ChangeSummary, FailedJob
from coterie.features.monitoring.notifications.pull_request_comments import (
    COMMENT_BYTES_MAX,
    MARKER,
    CommentMode,
    PullRequestCommenter,
    format_comment,
)
from coterie.features.monitoring.notifications.summarizer import ChangeSummarizer, RunDetails
from coterie.forge.client.api import GitHubApi
from coterie.forge.client.write_budget import RESERVED_WRITES
from coterie.forge.hosts import parse_owner
from coterie_protocols.clock.ops import Status
from coterie_protocols.scheduling.repositories import Repository
from coterie_protocols.stimuli import TaskResult
from support.service_harness import ServiceHarness

APP = Repository("app-id", "github.com/acme/app", "added", "github", "acme/app", visibility="private")
WORKFLOW = "on: pull_request\njobs: {test: {runs-on: ubuntu-latest, steps: [{run: make}]}}\n"


@dataclass
class PullRequest:
    """Pull request 7 with its comments. Each run is reported by a new commenter, as after a failover."""

    harness: ServiceHarness
    mode: CommentMode
    link_url: str
    comments: list[dict[str, Any]] = field(default_factory=list[dict[str, Any]])
    login: str = "ci"

    def handle_request(self, request: httpx.Request) -> httpx.Response:
        match request.method, request.url.path.removeprefix("/repos/acme/app/issues").split("/")[1:]:
            case "GET", ["user"]:
                return httpx.Response(200, json={"login": self.login})
            case "POST", ["7", "comments"]:
                self.comments.append(
                    {"id": len(self.comments), "user": {"login": self.login}, **json.loads(request.content)}
                )
            case "PATCH", ["comments", number]:
                self.comments[int(number)].update(json.loads(request.content))
            case route:
                assert route == ("GET", ["7", "comments"])
        return httpx.Response(200, json=self.comments)

    async def report(self, file: str, commit: str, status: Status) -> None:
        harness, peer = self.harness, self.harness.peer_harness
        peer.wall_ms += 1
        payload = {"action": "opened", "number": 7, "pull_request": {"head": {"sha": commit * 40}}}
        provenance = replace(APP.build_provenance(), is_fetched=True, pull_request=7)
        peer.runner.finish("test", TaskResult(status, reason=f"{file} ended"))
        request = SubmitRequest(file, WORKFLOW, "pull_request", payload)
        run_id = await peer.peer.node.submit(await harness.submitter.build_op(request, None, provenance=provenance))
        await harness.wait_for_status(run_id, status)
        details = RunDetails(peer.replica.runs, harness.blobs, peer.blob_fetcher, lambda _: "")
        summarizer = ChangeSummarizer(harness.service, str, details)
        commenter = PullRequestCommenter(peer.replica, summarizer, self.mode, lambda: self.link_url)
        run = peer.replica.runs.get(run_id)
        assert run is not None
        async with httpx.AsyncClient(transport=httpx.MockTransport(self.handle_request)) as http:
            await commenter.update(GitHubApi(parse_owner("acme", {}).host, None, http), run)


@asynccontextmanager
async def open_pull_request(
    directory: Path, visibility: str = "private", mode: CommentMode = "auto", link_url: str = ""
) -> AsyncGenerator[PullRequest]:
    harness = ServiceHarness(directory)
    async with harness.peer_harness.start():
        await save_repository(harness.service.peer.node, replace(APP, visibility=visibility))
        yield PullRequest(harness, mode, link_url)


async def test_one_comment_follows_all_workflows_of_the_newest_commit(tmp_path: Path) -> None:
    async with open_pull_request(tmp_path) as pull_request:
        foreign = {"id": 0, "user": {"login": "someone"}, "body": MARKER}
        pull_request.comments.append(dict(foreign))
        await pull_request.report("docs.yml", "a", "success")
        assert pull_request.comments == [foreign]
        await pull_request.report("ci.yml", "a", "failure")
        await pull_request.report("lint.yml", "a", "failure")
        _, comment = pull_request.comments
        assert ("ci.yml ended" in comment["body"], "lint.yml ended" in comment["body"]) == (True, True)
        await pull_request.report("ci.yml", "b", "success")
        assert pull_request.comments == [foreign, comment]
        assert comment["body"].endswith(f"No job failed for commit {'b' * 12}.")


async def test_a_poller_with_another_account_updates_the_same_comment(tmp_path: Path) -> None:
    async with open_pull_request(tmp_path) as pull_request:
        await pull_request.report("ci.yml", "a", "failure")
        [comment] = pull_request.comments
        copy = {**comment, "user": {"login": "someone"}}
        pull_request.comments[:], pull_request.login = [dict(copy), {**comment, "id": 1}], "other-poller"
        await pull_request.report("ci.yml", "b", "success")
        first, second = pull_request.comments
        assert (first, "No job failed" in second["body"]) == (copy, True)


@pytest.mark.parametrize(
    ("visibility", "mode", "link_url", "count"),
    [
        ("public", "auto", "", 0),
        ("", "auto", "", 0),
        ("public", "always", "", 1),
        ("private", "never", "", 0),
        ("private", "auto", "https://ci.example.org", 0),
    ],
)
async def test_public_repositories_get_comments_only_on_request(
    tmp_path: Path, visibility: str, mode: CommentMode, link_url: str, count: int
) -> None:
    async with open_pull_request(tmp_path, visibility, mode, link_url) as pull_request:
        await pull_request.report("ci.yml", "a", "failure")
        assert len(pull_request.comments) == count


def test_provisional_outcome_is_labelled() -> None:
    assert format_comment("abc", [], True, is_provisional=True).endswith("No job failed for commit abc (provisional).")


def test_job_output_cannot_leave_its_code_block() -> None:
    job = FailedJob("@job", "desk", "@step", "@reason", "@file", 1, ("````", "@everyone", "😀" * 300), "")
    failure = ChangeSummary("failed", "@title", "", "", "", "", "run", None, "coterie status run", (job,))
    before, block, after = format_comment("@commit", [failure], True).split("`````")
    assert ("@" in before + after, "@everyone" in block) == (False, True)
    assert len(format_comment("", [failure] * 100, True).encode()) < COMMENT_BYTES_MAX + 100


async def test_no_comment_is_created_with_the_writes_that_results_need(tmp_path: Path, monkeypatch) -> None:
    async with open_pull_request(tmp_path) as pull_request:
        monkeypatch.setattr(GitHubApi, "writes_left", RESERVED_WRITES)
        await pull_request.report("ci.yml", "a", "failure")
        assert pull_request.comments == []
        monkeypatch.setattr(GitHubApi, "writes_left", RESERVED_WRITES + 1)
        await pull_request.report("ci.yml", "b", "failure")
        monkeypatch.setattr(GitHubApi, "writes_left", RESERVED_WRITES)
        await pull_request.report("ci.yml", "c", "success")
        assert "No job failed" in pull_request.comments[0]["body"], "an outdated comment would mislead"
