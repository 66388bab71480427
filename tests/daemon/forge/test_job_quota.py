"""Jobs share the rate limit of the relay's credential with the poller and the reporter."""

from coterie.forge.rate_limits import RESERVED_FRACTION
from daemon.forge.test_release_tools import open_job
from support.fake_forge.forge import make_json_reply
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
