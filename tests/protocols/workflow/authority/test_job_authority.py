"""What each kind of trigger may do, and that delegation never adds to it."""

from dataclasses import replace
from itertools import product
from typing import NamedTuple

import pytest

from coterie_protocols.clock.provenance import Provenance
from coterie_protocols.workflow.authority.environment_rules import EnvironmentRules
from coterie_protocols.workflow.authority.job_access import FULL_CACHE_ACCESS
from coterie_protocols.workflow.authority.job_authority import JobAuthority, confirm_provenance, derive_authority
from coterie_protocols.workflow.authority.token_permissions import WRITE_ALL
from coterie_protocols.workflow.model import Json, Submission
from coterie_protocols.workflow.planning.deferred_jobs import plan_call
from coterie_protocols.workflow.planning.plan import plan_workflow
from coterie_protocols.workflow.run_metadata import RunMetadata
from coterie_protocols.workflow.secrets.secret_validation import DEPENDABOT_SCOPE
from coterie_protocols.workflow.secrets.shared_values import SharedRecord, SharedSelection

FETCHED = Provenance("r", "github", is_added=True, is_fetched=True)
SUBMITTED, PULL = replace(FETCHED, is_fetched=False), replace(FETCHED, pull_request=1)
MAIN, MERGE, BUMP = "refs/heads/main", "refs/pull/1/merge", "refs/heads/dependabot/pip/trio-1"
RULES = {"main": EnvironmentRules(("main",)), "open": EnvironmentRules(protected=False)}
SCOPES = ("", "main", "protected", "open", DEPENDABOT_SCOPE)
SHARED = SharedSelection(tuple(SharedRecord("secret", "", scope, "KEY") for scope in SCOPES), (), RULES, frozenset())
ALL_SECRETS, OFF_MAIN = ("", "main", "protected", "open"), ("", "protected", "open")


def pull(author: str = "ada", repository: str = "acme/app") -> dict[str, Json]:
    base: Json = {"ref": "main", "repo": {"full_name": "acme/app"}}
    head: Json = {"ref": "fix", "repo": {"full_name": repository}}
    return {"number": 1, "pull_request": {"user": {"login": author}, "head": head, "base": base}}


class Trigger(NamedTuple):
    event: str
    ref: str
    provenance: Provenance
    payload: dict[str, Json]

    @property
    def git(self) -> RunMetadata:
        git = RunMetadata(ref=self.ref, default_branch="main", repository="acme/app", requester="ada")
        return git.with_provenance(self.provenance)

    def derive(self, git: RunMetadata | None = None) -> JobAuthority:
        return derive_authority(
            self.event, self.payload, git or self.git, RULES, environments=SCOPES[:4], shared=SHARED
        )


FORK, BOT = pull(repository="eve/app"), pull(author="dependabot[bot]")
# The secrets, the token, the scope in which caches are saved, and the origin of untrusted code.
TABLE: list[tuple[Trigger, tuple[str, ...], str, str | None, str]] = [
    *(
        (Trigger(event, MAIN, FETCHED, {}), ALL_SECRETS, "default", f"r@{MAIN}", "")
        for event in ("push", "schedule", "workflow_dispatch", "repository_dispatch", "delete")
    ),
    *(
        (Trigger(event, MAIN, FETCHED, {}), ALL_SECRETS, "default", None, "")
        for event in ("workflow_run", "issues", "issue_comment")
    ),
    *(
        (Trigger(event, ref, FETCHED, {}), OFF_MAIN, "default", f"r@{ref}", "")
        for event, ref in (
            ("push", "refs/heads/fix"),
            ("create", "refs/heads/fix"),
            ("release", "refs/tags/v1"),
            ("merge_group", "refs/heads/gh-readonly-queue/main/pr-1"),
        )
    ),
    (Trigger("pull_request", MERGE, PULL, pull()), OFF_MAIN, "default", f"r@{MERGE}", ""),
    (Trigger("pull_request", MAIN, PULL, pull()), ALL_SECRETS, "default", None, ""),  # after the merge
    (Trigger("pull_request_target", MAIN, PULL, FORK), ALL_SECRETS, "default", None, ""),
    (Trigger("pull_request_target", MAIN, PULL, BOT), ALL_SECRETS, "default", None, ""),
    (Trigger("pull_request", MERGE, replace(PULL, is_fork=True), FORK), (), "read", f"r@{MERGE}:fork", "fork"),
    (Trigger("pull_request_review", MERGE, PULL, FORK), (), "read", f"r@{MERGE}:fork", "fork"),
    (Trigger("pull_request", MERGE, PULL, BOT), (DEPENDABOT_SCOPE,), "declared", f"r@{MERGE}:dependabot", "dependabot"),
    *(
        (Trigger(event, BUMP, FETCHED, {}), (DEPENDABOT_SCOPE,), "declared", f"r@{BUMP}:dependabot", "dependabot")
        for event in ("push", "workflow_dispatch")
    ),
    (Trigger("push", MAIN, SUBMITTED, {}), ("", "open"), "read", f"/acme/app@{MAIN}", ""),
]


def list_secrets(authority: JobAuthority) -> tuple[str, ...]:
    return tuple(filter(authority.allows_secrets, SCOPES))


def list_rights(authority: JobAuthority) -> set[str]:
    default = authority.limit_permissions(authority.get_default_permissions("write"))
    return {
        *(f"secrets of {scope}" for scope in list_secrets(authority)),
        *(f"environment {name}" for name in SCOPES if name not in authority.denied),
        *(f"write {scope}" for scope, level in authority.limit_permissions(WRITE_ALL).items() if level == "write"),
        *(f"write {scope} by default" for scope, level in default.items() if level == "write"),
        *authority.cache_access,
        *(["ordinary sandbox"] if authority.is_trusted else []),
    }


@pytest.mark.parametrize(("trigger", "secrets", "token", "saves_in", "origin"), TABLE)
def test_each_trigger_has_its_own_authority(
    trigger: Trigger, secrets: tuple[str, ...], token: str, saves_in: str | None, origin: str
) -> None:
    authority = trigger.derive()
    scope = authority.cache_scopes[0] if "save" in authority.cache_access else None
    assert (list_secrets(authority), authority.token, scope, authority.origin) == (secrets, token, saves_in, origin)


@pytest.mark.parametrize("trigger", [row[0] for row in TABLE])
def test_only_a_job_that_can_get_an_identity_token_has_that_permission(trigger: Trigger) -> None:
    for git in (trigger.git, debug(trigger.git)):
        authority = trigger.derive(git)
        assert ("id-token" in authority.limit_permissions(WRITE_ALL)) == (authority.is_fetched and authority.is_trusted)


@pytest.mark.parametrize("event", ["pull_request_target", "workflow_run"])
def test_a_privileged_event_saves_no_caches_wherever_its_workflow_comes_from(event: str) -> None:
    for ref, provenance in product((MAIN, "refs/heads/fix", "refs/tags/v1", ""), (FETCHED, SUBMITTED, None)):
        git = RunMetadata(ref=ref, default_branch="main").with_provenance(provenance)
        assert derive_authority(event, {}, git).cache_access == {"restore"}, (ref, provenance)


def call(git: RunMetadata) -> RunMetadata:
    caller = "on: push\njobs: {a: {uses: ./.github/workflows/b.yml, secrets: inherit}}"
    files = {"./.github/workflows/b.yml": "on: workflow_call\njobs: {b: {runs-on: x, steps: [{run: b}]}}"}
    plan = plan_workflow("a.yml", caller, event="push", files=files)
    return plan_call(Submission(plan, "push", {}, {}, git, files), plan.jobs[0], {}).git


def debug(git: RunMetadata) -> RunMetadata:
    return git.with_pause(60)


def rerun_on_a_poller(git: RunMetadata) -> RunMetadata:
    return confirm_provenance(git, git.provenance)


def rerun_elsewhere(git: RunMetadata) -> RunMetadata:
    return confirm_provenance(git, None)


@pytest.mark.parametrize("trigger", [row[0] for row in TABLE])
def test_delegation_never_gains_authority_or_loses_the_requester(trigger: Trigger) -> None:
    for first, second in product((call, debug, rerun_on_a_poller, rerun_elsewhere), repeat=2):
        once = first(trigger.git)
        original, delegated, again = trigger.derive(), trigger.derive(once), trigger.derive(second(once))
        assert list_rights(again) <= list_rights(delegated) <= list_rights(original)
        assert (again.origin, again.requester) == (original.origin, "ada")


def test_a_repositorys_default_write_access_lets_a_fork_read_nothing_more() -> None:
    authority = Trigger("pull_request", MERGE, replace(PULL, is_fork=True), FORK).derive()
    assert authority.get_default_permissions("write") == {"contents": "read", "packages": "read"}
    assert authority.limit_permissions({"issues": "write"}) == {"issues": "read"}


def test_dependabot_ignores_a_repositorys_default_write_access() -> None:
    authority = Trigger("push", BUMP, FETCHED, {}).derive()
    assert "write" not in authority.get_default_permissions("write").values()
    assert authority.limit_permissions({"contents": "write"}) == {"contents": "write"}


@pytest.mark.parametrize("trigger", [row[0] for row in TABLE if row[-1]])
def test_untrusted_code_needs_no_fetch_for_an_environment_whose_secrets_it_never_gets(trigger: Trigger) -> None:
    authority = trigger.derive(rerun_elsewhere(trigger.git))
    assert ("protected" in authority.denied, authority.allows_secrets("protected")) == (False, False)


def test_a_debug_run_cannot_save_caches_whatever_its_cache_mode() -> None:
    trigger = Trigger("push", MAIN, FETCHED, {})
    authority = trigger.derive(debug(trigger.git))
    assert authority.cache_access == authority.limit_cache_access(FULL_CACHE_ACCESS) == {"restore"}


@pytest.mark.parametrize("delegate", [rerun_on_a_poller, rerun_elsewhere])
@pytest.mark.parametrize("event", ["pull_request_target", "pull_request"])
@pytest.mark.parametrize("payload", [pull(), FORK, BOT])
def test_a_run_on_the_base_branch_restores_nothing_that_the_head_saved(event: str, payload, delegate) -> None:
    head, base = Trigger("pull_request", MERGE, PULL, payload), Trigger(event, MAIN, PULL, payload)
    saved_by_head, scopes = (
        head.derive(delegate(head.git)).cache_scopes[0],
        base.derive(delegate(base.git)).cache_scopes,
    )
    assert saved_by_head not in scopes
    assert [scope.endswith(f"@{MAIN}") for scope in scopes] == [False, True], "even `cache-mode` cannot write to main"


def test_pull_request_target_restores_no_cache_of_another_base_branch() -> None:
    trigger = Trigger("pull_request_target", MAIN, PULL, pull())
    assert trigger.derive(trigger.git | RunMetadata(base_ref="topic")).cache_scopes == trigger.derive().cache_scopes


@pytest.mark.parametrize("is_added", [False, True])
def test_a_submitter_cannot_name_a_cache_scope_of_a_fetched_run(is_added: bool) -> None:
    git = RunMetadata(ref="refs/heads/deploy/app@prod", origin="example.org/acme/app", repository="acme/app")
    (scope,) = derive_authority("push", {}, git.with_provenance(replace(FETCHED, is_added=is_added))).cache_scopes
    claims = [git]
    for origin, ref in ((scope[:index], scope[index + 1 :]) for index, char in enumerate(scope) if char == "@"):
        claims.append(RunMetadata(ref=ref, origin=origin, repository=origin.rpartition("/")[2]))
    assert not any(scope in derive_authority("push", {}, claim).cache_scopes for claim in claims)


def test_a_debug_rerun_still_has_the_files_that_the_poller_packed() -> None:
    assert debug(Trigger("push", MAIN, FETCHED, {}).git).is_packed_by_poller


@pytest.mark.parametrize(("default", "base"), list(product(("main", "develop"), repeat=2)))
def test_pull_request_target_needs_an_environment_that_allows_the_default_branch(default: str, base: str) -> None:
    trigger = Trigger("pull_request_target", f"refs/heads/{default}", PULL, pull())
    authority = trigger.derive(trigger.git | RunMetadata(default_branch=default, base_ref=base))
    assert authority.allows_secrets("main") == (default == base == "main")


def test_a_simulated_fork_saves_no_cache_that_a_simulated_trusted_run_restores() -> None:
    git = RunMetadata(ref="refs/heads/fix", repository="acme/app")
    fork, target = (derive_authority(event, FORK, git) for event in ("pull_request", "pull_request_target"))
    assert fork.cache_scopes[0] not in target.cache_scopes
