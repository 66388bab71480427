"""Jobs share the rate limit of the relay's credential with the poller and the reporter."""

from dataclasses import replace

import httpx
import pytest
import trio

from coterie.forge.client.api import http_client
from coterie.forge.client.clients import ForgeClients
from coterie.forge.client.rate_limits import RESERVED_FRACTION
from coterie.forge.client.write_budget import RESERVED_WRITES, WriteBudget, WriteBudgets
from coterie.forge.credentials.tokens import Token
from coterie.forge.hosts import apply_kind, parse_host
from coterie.forge.reporting.accounts import ReportingAccounts
from daemon.features.relay.test_release_tools import open_job
from daemon.forge.reporting.test_senders import make_report
from support.fake_forge.forge import FakeForge, make_json_reply
from support.fake_forge.rest import REPO, serialize_repo


async def test_a_job_leaves_enough_requests_to_poll_and_report(tmp_path):
    async with open_job(tmp_path, {"a": "1"}) as (job, github):
        quota = github.forge.get_quota("token")
        quota.remaining = 1253
        github.forge.get_quota("").remaining = 1  # the anonymous limit is another one
        await job.call_api("GET", "/rate_limit")
        answers = [await job.call_api("GET", "/repos/acme/app/releases") for _ in range(5)]
        assert [answer.status_code for answer in answers] == [200, 200, 200, 403, 403]
        assert "for polling and commit statuses" in answers[-1].json()["message"]
        assert 0 < int(answers[-1].headers["retry-after"]) <= 3600
        assert quota.remaining > RESERVED_FRACTION * quota.limit
        assert (await job.call_api("POST", "/graphql", {"query": "{ __typename }", "variables": {}})).status_code == 200


async def test_a_public_repository_is_described_without_the_anonymous_limit_or_its_settings(tmp_path):
    async with open_job(tmp_path, {"a": "1"}) as (job, github):
        forge = github.forge
        settings = {"allow_auto_merge": True, "delete_branch_on_merge": True, "temp_clone_token": "secret"}
        settings |= {"permissions": dict.fromkeys(("admin", "push", "pull"), True)}
        tool = forge.state.push("other/tool", {"a": "1"})
        forge.routes[f"GET {REPO}"] = lambda call: make_json_reply(
            serialize_repo(call, tool, "full-repository") | settings
        )
        forge.get_quota("").remaining = 0
        described = (await job.call_api("GET", "/repos/other/tool")).json()
        assert (described.get("default_branch"), described.keys() & settings) == ("main", set())
        tool.private = True
        assert "default_branch" not in (await job.call_api("GET", "/repos/other/tool")).json()


@pytest.mark.parametrize(("earlier", "age_s", "window_s", "writes_left"), [(58, 0, 60, 429), (388, 600, 3600, 99)])
async def test_a_job_leaves_enough_writes_for_results(tmp_path, mock_clock, earlier, age_s, window_s, writes_left):
    budgets, token = WriteBudgets(), Token("token", "the test")
    budget = budgets.get_for_token("github.com", token.digest)
    async with open_job(tmp_path, {"a": "1"}, write_budget=budget) as (job, github), http_client() as http:
        forge, now = github.forge, github.forge.clock()
        forge.clock, forge.writes["token"] = lambda: now, [now - age_s] * earlier
        for _ in range(earlier):
            budget.record(trio.current_time() - age_s, is_job=True)
        await job.call_api("GET", "/repos/acme/app/releases")
        for _ in range(81):  # enough to reach the forge's limit
            answer = await job.call_api("POST", "/repos/acme/app/issues/1/comments", {"body": "hello"})
            if answer.is_error:
                break
        assert (answer.status_code, answer.headers["retry-after"]) == (429, str(window_s - age_s))
        assert ("secondary rate limit" in answer.json()["message"], len(github.comments)) == (True, 2)
        host, report = replace(parse_host(forge.url, forge.get_environment()), name="github.com"), make_report()
        sender = await ReportingAccounts(http, {}, budgets=budgets).get_host_sender(host, report.commit, token)
        await sender.send(report)
        assert [status["state"] for status in github.repo.statuses] == ["success"]
        assert sender.api.writes_left == writes_left
        assert (await job.call_api("GET", "/repos/acme/app/releases")).status_code == 200
        upload = job.env["GITHUB_API_URL"].replace("/v3", "/uploads") + "/repos/acme/app/releases/1/assets?name=a"
        assert (await job.call_url("POST", upload, {})).status_code == 429


def test_statuses_alone_cannot_take_all_writes_from_jobs():
    budget, times = WriteBudget(), []
    for now in range(450):
        budget.record(now)
    for _ in range(41):
        times.append(budget.find_job_time(1000))
        budget.record(1000, is_job=True)
    assert times == [1000] * 40 + [3600 + RESERVED_WRITES]


async def test_replies_to_comments_see_the_writes_of_statuses_but_a_migration_does_not_wait(mock_clock):
    forge, token = FakeForge(), Token("token", "the test")
    async with httpx.AsyncClient(transport=forge.make_transport()) as http:
        clients, host = ForgeClients({}, http), apply_kind(parse_host(forge.url, forge.get_environment()), "github")
        api = await clients.get(host, token)
        for _ in range(450):
            clients.budgets.get_for_token(host.name, token.digest).record(trio.current_time())
        assert (api.writes_left, api.limits.compute_wait_s("core", trio.current_time(), writes=True)) == (0, 0)
