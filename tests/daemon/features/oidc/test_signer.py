"""Which attempts get a token, and with which claims, whatever the other members have written in the clock."""

from dataclasses import replace

import pytest

from coterie.features.oidc.claims import CLAIM_NAMES, CLEANUP_S_MAX
from coterie.features.oidc.signer import SigningReply, SigningRequest
from coterie.node.ports.network import Unreachable
from coterie_protocols.clock.ops import TaskSpec
from coterie_protocols.clock.submission import RULES_V3
from coterie_protocols.sync.messages import VERSION
from coterie_protocols.workflow.authority.environment_rules import EnvironmentRules
from coterie_protocols.workflow.blobs.document import decode_submission_untrusted, encode_submission
from coterie_protocols.workflow.planning.call_tasks import format_opening_name
from coterie_protocols.workflow.planning.task_specs import format_placeholder_id
from coterie_protocols.workflow.run_metadata import CallTarget, RunMetadata
from protocols.builders import EventBuilder, cancel, claim, done, expand, key, run_of, spec
from simulation.memory_files import MemoryFiles
from support.oidc_harness import FETCHED, ISSUER, MAIN, REPOSITORY, build_notes, build_signer, plan_run, read_claims
from support.peer_harness import WALL_MS, PeerHarness

SIGNER, WORKER, SUBMITTER = 1, 2, 3
STEPS = "runs-on: x, steps: [{run: x}]"
ALLOWED = "permissions: {id-token: write}"
UNPROTECTED = EnvironmentRules(protected=False)
CALLED = "./.github/workflows/called.yml"
PATH = "acme/app/.github/workflows/called.yml"
TAGGED, ON_MAIN = f"{PATH}@v1", f"{PATH}@refs/heads/main"
OTHER_SHA = "b" * 40
EVENTS = """{
  push: , pull_request_target: , workflow_dispatch: , schedule: [cron: 0 0 * * *], workflow_run: {workflows: [a]} }"""


class NoStreams:
    def connect(self, peer, service):
        raise Unreachable("not connected")


class Scene:
    """The history of a run. The signer is the first of two voters, and so a quorum by itself."""

    def __init__(self, directory, jobs, rules=None, *, author=SIGNER, repository=REPOSITORY, called="", **changes):
        self.directory, self.history, self.blobs = directory, EventBuilder(), MemoryFiles()
        self.history.write(SIGNER, *build_notes(key(SIGNER).peer_id, repository))
        text = f"on: {EVENTS}\njobs: {{{jobs}}}"
        files = dict.fromkeys((CALLED, TAGGED, ON_MAIN), f"on: workflow_call\njobs: {{{called}}}") if called else {}
        op = plan_run(
            PeerHarness(self.history, version=VERSION).replica, self.blobs, text, rules, files=files, **changes
        )
        self.history.join(WORKER, "work")
        self.history.join(SUBMITTER, "submit")
        self.run = run_of(self.history.write(author, replace(op, rules=RULES_V3)))

    def claim(self, task="t", **options):
        return self.history.write(WORKER, claim(self.run, task, **options))

    def finish(self, task, **outputs):
        self.history.write(WORKER, replace(done(self.run, self.claim(task), task=task), outputs=outputs))

    def expand(self, task: str, *tasks: TaskSpec):
        claimed = self.claim(task)
        self.history.write(WORKER, expand(self.run, claimed, *tasks, task=task), done(self.run, claimed, task=task))

    def claim_called(self, job="t"):
        """Open the call as any worker could: without evaluating it, and without marking or gating its job."""
        self.expand(format_opening_name("call"), spec(f"call / {job}"))
        return self.claim(f"call / {job}")

    async def ask(self, claimed, member=WORKER, audience="") -> SigningReply:
        node = PeerHarness(self.history, slots=0, blobs=self.blobs)
        arguments = node.peer, node.key, self.blobs, node.blob_fetcher, NoStreams(), lambda: WALL_MS
        request = SigningRequest(run=self.run, claim=claimed.cid, audience=audience)
        return await build_signer(self.directory, *arguments).answer(key(member).peer_id, request)

    async def get_claims(self, claimed, **options):
        reply = await self.ask(claimed, **options)
        assert reply.token, reply.problem
        return read_claims(reply.token)

    async def get_denial(self, claimed, **options) -> str:
        reply = await self.ask(claimed, **options)
        assert (reply.token, reply.is_denial) == ("", True), reply.problem
        return reply.problem


async def test_a_push_gets_the_claims_of_its_ref(tmp_path):
    scene = Scene(tmp_path, f"t: {{{ALLOWED}, {STEPS}}}")
    claimed = scene.claim()
    claims, workflow = await scene.get_claims(claimed), "acme/app/.github/workflows/ci.yml@refs/heads/main"
    expected = {
        "iss": ISSUER,
        "sub": "repo:acme/app@0a1b:ref:refs/heads/main",
        "aud": "https://forge.test/acme",
        "ref": "refs/heads/main",
        "sha": "a" * 40,
        "repository": "acme/app",
        "repository_id": "0a1b",
        "workflow_ref": workflow,
        "job_workflow_ref": workflow,
        "event_name": "push",
        "run_attempt": "1",
        "iat": WALL_MS // 1000,
        "exp": WALL_MS // 1000 + 300,
    }
    assert {name: claims[name] for name in expected} == expected
    assert set(claims) == set(CLAIM_NAMES) - {"environment"}
    assert (await scene.get_claims(claimed, audience="sts.amazonaws.com"))["aud"] == "sts.amazonaws.com"
    assert "audience" in await scene.get_denial(claimed, audience="a\nb")


async def test_pull_request_target_does_not_get_the_subject_of_its_base_branch(tmp_path):
    scene = Scene(tmp_path, f"t: {{{ALLOWED}, {STEPS}}}", event="pull_request_target")
    assert (await scene.get_claims(scene.claim()))["sub"] == "repo:acme/app@0a1b:pull_request"


@pytest.mark.parametrize(
    "changes",
    [
        {"git": MAIN.with_provenance(replace(FETCHED, is_fork=True))},
        {"git": MAIN | RunMetadata(ref="refs/heads/dependabot/pip/x")},
        {"git": MAIN.with_provenance(replace(FETCHED, is_shadow=True))},
        {"git": MAIN.with_uncommitted_changes()},
        {"git": MAIN.with_pause(60)},
        {"git": MAIN.without_fetch()},
        {"author": SUBMITTER},
        {"repository": replace(REPOSITORY, mode="watched")},
    ],
    ids=["fork", "dependabot", "shadow", "trial", "debug", "submit", "forged-fetch", "watched-clone"],
)
async def test_only_trusted_commits_that_a_poller_fetched_get_tokens(tmp_path, changes):
    scene = Scene(tmp_path, f"t: {{{ALLOWED}, {STEPS}}}", **changes)
    assert "attempt" not in await scene.get_denial(scene.claim())


async def test_only_the_holder_of_the_current_attempt_gets_a_token(tmp_path):
    scene = Scene(tmp_path, f"t: {{{ALLOWED}, {STEPS}}}")
    first = scene.claim()
    assert "not running" in await scene.get_denial(first, member=SUBMITTER)
    second = scene.claim(attempt=2, supersedes=first)
    assert "not running" in await scene.get_denial(first)
    assert (await scene.get_claims(second))["run_attempt"] == "2"
    scene.history.write(WORKER, done(scene.run, second, attempt=2))
    assert "not running" in await scene.get_denial(second)


async def test_a_member_that_has_lost_the_work_role_gets_no_token(tmp_path):
    scene = Scene(tmp_path, f"t: {{{ALLOWED}, {STEPS}}}")
    claimed = scene.claim()
    scene.history.set_roles(SIGNER, WORKER, "observe")
    assert "not running" in await scene.get_denial(claimed)


@pytest.mark.parametrize(
    ("event", "host_type", "actor"),
    [
        ("push", "gitea", "alice"),
        ("pull_request_target", "gitea", "alice"),
        ("push", "git", ""),
        ("workflow_dispatch", "gitea", ""),
        ("schedule", "gitea", ""),
        ("workflow_run", "gitea", ""),
    ],
)
async def test_the_actor_is_claimed_only_if_the_forge_has_named_it(tmp_path, event, host_type, actor):
    changes = {
        "git": MAIN | RunMetadata(actor="alice", actor_id="7"),
        "repository": replace(REPOSITORY, host_type=host_type),
    }
    scene = Scene(tmp_path, f"t: {{{ALLOWED}, {STEPS}}}", event=event, **changes)
    assert (await scene.get_claims(scene.claim()))["actor"] == actor


@pytest.mark.parametrize(
    "actor", [{"actor": "ghost"}, {"actor": "Alice"}, {"actor": "alice", "actor_id": "7", "unconfirmed_actor": "true"}]
)
async def test_an_unknown_actor_is_not_claimed(tmp_path, actor):
    changes = {"git": MAIN | RunMetadata.from_map(actor), "repository": replace(REPOSITORY, host_type="github")}
    scene = Scene(tmp_path, f"t: {{{ALLOWED}, {STEPS}}}", event="push", **changes)
    assert (await scene.get_claims(scene.claim()))["actor"] == ""


@pytest.mark.parametrize("age_s", [CLEANUP_S_MAX - 1, CLEANUP_S_MAX + 1, -1, -CLEANUP_S_MAX - 1])
async def test_a_cancelled_job_gets_tokens_only_while_it_cleans_up(tmp_path, age_s):
    scene = Scene(tmp_path, f"t: {{{ALLOWED}, {STEPS}}}")
    claimed = scene.claim()
    scene.history.write(SIGNER, cancel(scene.run), time_ms=WALL_MS - 1000 * age_s)
    assert bool((await scene.ask(claimed)).token) == (abs(age_s) < CLEANUP_S_MAX)


@pytest.mark.parametrize(
    ("jobs", "problem"),
    [
        (f"t: {{{STEPS}}}, other: {{{ALLOWED}, {STEPS}}}", "lacks the permission"),
        (f"t: {{if: github.ref != 'refs/heads/main', {ALLOWED}, {STEPS}}}", "do not let it run"),
        (f"test: {{{STEPS}}}, t: {{needs: test, {ALLOWED}, {STEPS}}}", "have not finished"),
        (f"t: {{environment: production, {ALLOWED}, {STEPS}}}", "not granted"),
        (f"t: {{environment: tagged, {ALLOWED}, {STEPS}}}", "restricted to the tag"),
    ],
)
async def test_claiming_a_job_that_may_not_run_gains_no_token(tmp_path, jobs, problem):
    scene = Scene(tmp_path, jobs, {"tagged": replace(UNPROTECTED, tags=("v*",))})
    assert problem in await scene.get_denial(scene.claim())


async def test_a_plan_cannot_hide_its_environment_from_the_shared_rules(tmp_path):
    scene = Scene(tmp_path, f"t: {{{ALLOWED}, {STEPS}}}")
    [op] = scene.history.events[-1].ops
    honest = decode_submission_untrusted(scene.blobs.read_bytes(op.plan))
    plan = replace(honest.plan, jobs=(replace(honest.plan.jobs[0], environment="production"),))
    forged = replace(op, plan=scene.blobs.put(encode_submission(replace(honest, plan=plan))))
    scene.run = run_of(scene.history.write(SIGNER, forged))
    assert "do not name" in await scene.get_denial(scene.claim())


def resolve_to(ref: str, server: str = "https://forge.test", written: str = "v1") -> RunMetadata:
    return MAIN.with_call_targets({f"acme/app@{written}": CallTarget(OTHER_SHA, ref, server)})


@pytest.mark.parametrize(
    ("uses", "git", "ref", "sha"),
    [
        (CALLED, resolve_to("refs/heads/main", written="refs/heads/main"), f"{PATH}@refs/heads/main", MAIN.sha),
        (ON_MAIN, resolve_to("refs/heads/main", written="refs/heads/main"), ON_MAIN, OTHER_SHA),
        (TAGGED, resolve_to("refs/tags/v1"), f"{PATH}@refs/tags/v1", OTHER_SHA),
        (TAGGED, resolve_to("refs/heads/v1", ""), f"{PATH}@refs/heads/v1", OTHER_SHA),
        (
            TAGGED,
            resolve_to("refs/tags/v1", "https://other.test"),
            f"https://other.test/{PATH}@refs/tags/v1",
            OTHER_SHA,
        ),
        (TAGGED, MAIN, "", ""),
        (ON_MAIN, MAIN | RunMetadata(called_commits=f"acme/app@refs/heads/main={OTHER_SHA}"), "", OTHER_SHA),
    ],
    ids=["local", "own-ref", "tag", "branch-in-mirror", "other-server", "overridden", "planned-by-0.4.0"],
)
async def test_a_called_job_names_the_workflow_that_was_resolved(tmp_path, uses, git, ref, sha):
    scene = Scene(tmp_path, f"call: {{uses: {uses}, {ALLOWED}}}", called=f"t: {{{STEPS}}}", git=git)
    claims = await scene.get_claims(scene.claim_called())
    assert (claims["job_workflow_ref"], claims["job_workflow_sha"]) == (ref, sha)
    assert claims["workflow_ref"] == "acme/app/.github/workflows/ci.yml@refs/heads/main"


@pytest.mark.parametrize(
    ("caller", "called", "problem"),
    [
        ("permissions: {contents: read}", f"t: {{{ALLOWED}, {STEPS}}}", "lacks the permission"),
        (ALLOWED, f"t: {{permissions: {{}}, {STEPS}}}", "lacks the permission"),
        (f"if: false, {ALLOWED}", f"t: {{{STEPS}}}", "do not let it run"),
        (ALLOWED, f"t: {{environment: production, {STEPS}}}", "not granted"),
        (ALLOWED, f"t: {{environment: gated, {STEPS}}}", "requires approval"),
        (ALLOWED, f"other: {{{STEPS}}}", "no job"),
    ],
)
async def test_a_forged_expansion_gains_no_token(tmp_path, caller, called, problem):
    rules = {"gated": replace(UNPROTECTED, approvers=(key(SIGNER).peer_id,))}
    scene = Scene(tmp_path, f"call: {{uses: {CALLED}, {caller}}}", rules, called=called)
    reply = await scene.ask(scene.claim_called())
    assert (reply.token, problem in reply.problem) == ("", True), reply.problem


async def test_a_computed_environment_is_escaped_and_keeps_its_rules(tmp_path):
    jobs = f"""
      pick: {{outputs: {{name: x}}, {STEPS}}},
      t: {{needs: pick, environment: "${{{{ needs.pick.outputs.name }}}}", {ALLOWED}, {STEPS}}}
    """
    discovered = {
        "repository": replace(REPOSITORY, mode="discovered"),  # its environments are not protected by default
        "git": MAIN.with_provenance(replace(FETCHED, is_added=False)),
    }

    def pick(name):
        scene = Scene(tmp_path, jobs, {"tagged": EnvironmentRules(tags=("v*",))}, **discovered)
        scene.finish("pick", name=name)
        scene.expand(format_placeholder_id("t"), replace(spec("t"), environment="forged"))
        return scene, scene.claim()

    scene, claimed = pick("X%:ref:refs/heads/main")
    claims = await scene.get_claims(claimed)
    assert claims["sub"] == "repo:acme/app@0a1b:environment:x%25%3Aref%3Arefs/heads/main"
    assert claims["environment"] == "x%:ref:refs/heads/main"
    scene, claimed = pick("Tagged")
    assert "restricted to the tag" in await scene.get_denial(claimed)


@pytest.mark.parametrize("uses", [CALLED, TAGGED])
@pytest.mark.parametrize(("owner", "owner_id"), [("new 8", "8"), ("acme 7", "")], ids=["current", "older-poller"])
async def test_the_claims_about_a_transferred_repository_come_from_its_record(tmp_path, uses, owner, owner_id):
    changes = {
        "repository": replace(REPOSITORY, full_name="new/tool", owner=owner, visibility="public"),
        "git": resolve_to("refs/heads/main") | RunMetadata(repository_owner_id="7"),
    }
    scene = Scene(tmp_path, f"call: {{uses: {uses}, {ALLOWED}}}", called=f"t: {{{STEPS}}}", **changes)
    claims = await scene.get_claims(scene.claim_called())
    expected = {
        "sub": "repo:new/tool@0a1b:ref:refs/heads/main",
        "aud": "https://forge.test/new",
        "repository": "new/tool",
        "repository_owner": "new",
        "repository_owner_id": owner_id,
        "repository_visibility": "public",
        "workflow_ref": "new/tool/.github/workflows/ci.yml@refs/heads/main",
        "job_workflow_ref": "new/tool/.github/workflows/called.yml@refs/heads/main",
    }
    assert {name: claims[name] for name in expected} == expected
