"""Counts the writes that report a run whose jobs really run."""

import json
from collections import Counter
from functools import partial

import pytest
import trio

from coterie.cluster.runs.approvals import decide_approvals
from coterie.cluster.secrets.views import EnvironmentView
from coterie.forge.client.api import GitHubApi, http_client
from coterie.forge.credentials.tokens import Token
from coterie.forge.hosts import parse_host
from coterie.forge.reporting.commit_runs import find_commit
from coterie.forge.reporting.senders import CheckRunSender, CommitReport, CommitStatusSender
from coterie.forge.reporting.wanted import compute_wanted
from daemon.features.people.test_people import DEPLOY, World
from daemon.features.people.test_people import github as github
from daemon.features.people.test_people import world as world

RUN_S_MAX = 60
STEPS = "runs-on: ubuntu-latest, steps: [{run: 'true'}]"
WORKFLOW = f"""
on: push
jobs:
  list: {{runs-on: ubuntu-latest, outputs: {{items: '[1, 2]'}}, steps: [{{run: 'true'}}]}}
  test: {{needs: list, strategy: {{matrix: {{n: '${{{{ fromJSON(needs.list.outputs.items) }}}}'}}}}, {STEPS}}}
  deploy: {{needs: test, environment: prod, {STEPS}}}
  skipped: {{needs: list, if: false, {STEPS}}}
  failing: {{runs-on: ubuntu-latest, steps: [{{run: 'echo "::error file=a,line=1::no"; exit 1'}}]}}
"""


@pytest.mark.slow
async def test_a_job_costs_at_most_two_writes(world: World) -> None:
    """Both senders see every state of the run. The reporter skips some, and so writes no more than this."""
    node, replica, github = world.harness.node, world.harness.replica, world.github
    node.service.environments.set(EnvironmentView("prod", "", (), (), (replica.me,)))
    github.tokens.add("ghs_app")
    github.state.push("acme/app", {DEPLOY: WORKFLOW})
    reports = []

    def observe() -> None:
        for run in replica.runs.all:
            commit = find_commit(run, replica.runs, replica.coterie.repositories)
            wanted = compute_wanted(commit, replica, node.service).reports
            if not reports or reports[-1].reports != wanted:
                reports.append(CommitReport(commit, wanted, partial(node.service.fetch_steps, summaries=True)))

    with trio.fail_after(RUN_S_MAX), world.harness.peer.node.changes.watch() as changes:
        await world.harness.poll()
        [run] = replica.runs.all
        observe()
        while not replica.runs.has_ended(run):
            if replica.runs.get_pending_approvals(run):
                await decide_approvals(world.harness.peer.node, run, None, False, "")
            await changes.wait()
            observe()
    host = parse_host(github.url, github.get_environment())
    async with http_client() as http:
        statuses, checks = (GitHubApi(host, Token(token, "the test"), http) for token in ("token", "ghs_app"))
        for report in reports:
            await CommitStatusSender(statuses, has_comments=False).send(report)
            await CheckRunSender(checks).send(report)
    for route, key in ((f"/statuses/{reports[0].commit.sha}", "context"), ("/check-runs", "name")):
        writes = [json.loads(item.body) for item in github.requests if item.method != "GET" and route in item.target]
        counts = Counter(body[key].removeprefix("coterie: deploy.yml / ") for body in writes)
        assert counts.keys() == {"list", "test", "test (1)", "test (2)", "deploy", "skipped", "failing"}
        assert (counts["deploy"], max(counts.values())) == (2, 2), counts
