"""Common scripts of actions/github-script, through the relay to the fake GitHub.

The action is not on npm. The test always runs its client, `@actions/github`, and also the action itself if
SCRIPT_ACTION_CHECKOUT is the absolute path of a checkout of it.
"""

import json
import os

import pytest

from daemon.features.relay.test_release_tools import open_job
from support.fake_forge.rest import REPO
from support.node_packages import install_node_packages
from support.relay_harness import TOKEN

pytestmark = pytest.mark.needs_tool("node")

CHECKOUT = os.environ.get("SCRIPT_ACTION_CHECKOUT", "")
SCRIPT = """
const repo = context.repo, issue = {...repo, issue_number: 1}
const refusal = (request) => request.then(() => 'allowed', (error) => error.status)
const pages = await github.paginate(github.rest.issues.listComments, {...issue, per_page: 2})
await github.rest.issues.createComment({...issue, body: 'Thanks!'})
await github.rest.issues.addLabels({...issue, labels: ['triage']})
await github.rest.git.createRef({...repo, ref: 'refs/tags/v1', sha: context.sha})
const query = 'query($owner: String!, $repo: String!) { repository(owner: $owner, name: $repo) { nameWithOwner } }'
require('fs').writeFileSync('result.json', JSON.stringify({
  comments: pages.map((comment) => comment.id),
  head: (await github.rest.pulls.get({...repo, pull_number: 1})).data.head.ref,
  name: (await github.graphql(query, repo)).repository.nameWithOwner,
  status: await refusal(github.rest.repos.createCommitStatus({...repo, sha: context.sha, state: 'success'})),
  merge: await refusal(github.rest.pulls.merge({...repo, pull_number: 1})),
}))
"""
CLIENT = """
const {context, getOctokit} = require(process.argv[2]);
const github = getOctokit(process.env['INPUT_GITHUB-TOKEN']);
(async () => { SCRIPT })();
""".replace("SCRIPT", SCRIPT)
NO_CHECKOUT = pytest.mark.skipif(
    not CHECKOUT, reason="SCRIPT_ACTION_CHECKOUT is not set; see docs/contributing/tests.md"
)


@pytest.mark.parametrize("program", ["client", pytest.param("action", marks=NO_CHECKOUT)])
async def test_a_script_comments_labels_tags_and_queries(tmp_path, program):
    if program == "client":
        (tmp_path / "client.cjs").write_text(CLIENT)
        arguments = (
            f"{tmp_path}/client.cjs {install_node_packages('@actions/github@6.0.1')}/node_modules/@actions/github"
        )
    else:
        arguments = f"{CHECKOUT}/dist/index.js"
    async with open_job(tmp_path, {"a": "1"}) as (job, github):
        side, fill = {"ref": "main", "sha": github.git("rev-parse", "main")}, github.forge.description.fill_required
        github.repo.pulls.append({"number": 1, "state": "closed", "head": side, "base": side})
        github.forge.routes[f"GET {REPO}/issues/1/comments"] = lambda call: call.paginate(
            [fill("issue-comment", {"id": number}) for number in range(3)]
        )
        job.env |= {"GITHUB_REPOSITORY": "acme/app", "GITHUB_SHA": side["sha"], "INPUT_SCRIPT": SCRIPT}
        job.env |= {"INPUT_DEBUG": "false", "INPUT_RETRIES": "0"}
        result = await job.run(f'env INPUT_GITHUB-TOKEN={TOKEN} node --require "$COTERIE_NODE_HOOK" {arguments}')
        assert result.returncode == 0, result.stdout
    expected = {"comments": [0, 1, 2], "head": "main", "name": "acme/app", "status": 403, "merge": 403}
    assert json.loads((job.directory / "result.json").read_text()) == expected
    assert (github.comments, github.labels, github.git("tag")) == (["Thanks!"], {"triage"}, "v1")
    assert [push.ref for push in job.pushes] == ["refs/tags/v1"]
