"""What the jobs of a run may do, given its trigger. docs/concepts/security.md has the same rules as a table.

The submitter, the machine that runs a job and the relay all call `derive_authority`, so none of them relies on another
one's conclusion. A workflow can narrow the result with `permissions` and `cache-mode`.
"""

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final, Literal

from coterie_protocols.clock.provenance import Provenance
from coterie_protocols.names import PeerId, UntrustedOrigin
from coterie_protocols.scheduling.authority.ref_scopes import has_branch_authority, scope_ref
from coterie_protocols.scheduling.authority.trust import describe_origin, find_untrusted_origin, get_declared_origin
from coterie_protocols.workflow.authority.cache_scopes import format_cache_scope, has_fetched_caches
from coterie_protocols.workflow.authority.job_access import FULL_CACHE_ACCESS, READ_CACHE_ACCESS, CacheAccess
from coterie_protocols.workflow.authority.token_permissions import (
    READ_ALL,
    Permissions,
    get_default_permissions,
    intersect_permissions,
)
from coterie_protocols.workflow.model import Json, Submission
from coterie_protocols.workflow.planning.static_contexts import merge_git_metadata
from coterie_protocols.workflow.run_metadata import RunMetadata
from coterie_protocols.workflow.secrets.secret_usage import ALL, ScopedValues
from coterie_protocols.workflow.secrets.secret_validation import DEPENDABOT_SCOPE

if TYPE_CHECKING:
    from coterie_protocols.clock.submission import Submit
    from coterie_protocols.workflow.authority.environment_rules import EnvironmentRules, Rules
    from coterie_protocols.workflow.secrets.shared_values import SharedSelection

CACHE_WRITING_EVENTS: Final = frozenset(
    {"push", "workflow_dispatch", "repository_dispatch", "delete", "registry_package", "page_build", "schedule"}
    | {"workflow_call"}  # a reusable workflow that a user runs directly
)
"""The events that save caches on the default branch. An outsider can influence the others."""
PRIVILEGED_EVENTS: Final = frozenset({"pull_request_target", "workflow_run"})
"""The events with which a fork or Dependabot starts a trusted workflow."""

SHADOW_CONDITION: Final = "!'shadow run'"
"""The `if` of the jobs that a shadow run skips. It differs from a workflow's own `false` in every release."""
SHADOW_REASON: Final = "a shadow run skips jobs that need a secret, an environment or write access, with dependents"
REF_CHARS_SHOWN: Final = 100

TokenAccess = Literal["read", "declared", "default"]
"""A token never writes, writes only as `permissions` declares, or also gets the repository's default permissions."""


@dataclass(frozen=True, slots=True)
class JobAuthority:
    """The most that the jobs of a run may do.

    `requester` is the member for which a poller submitted the run, if any. A job restores caches from `cache_scopes`
    in order, and saves them in the first. `cache_refs` names those scopes for users. `cache_access` applies unless the
    workflow has a `cache-mode`, which cannot exceed `cache_access_max`. `denied` has the reason for each environment
    that the run cannot use, and `approvers` has those that require approval.
    """

    origin: UntrustedOrigin = ""
    is_fetched: bool = False
    is_debug: bool = False
    is_shadow: bool = False
    has_unconfirmed_owner: bool = False
    requester: str = ""
    token: TokenAccess = "read"
    cache_scopes: tuple[str, ...] = ()
    cache_refs: tuple[str, ...] = ()
    has_fetched_caches: bool = False
    has_private_caches: bool = False
    cache_access: CacheAccess = FULL_CACHE_ACCESS
    cache_access_max: CacheAccess = FULL_CACHE_ACCESS
    denied: Mapping[str, str] = field(default_factory=dict[str, str])
    approvers: Mapping[str, tuple[PeerId, ...]] = field(default_factory=dict[str, tuple[PeerId, ...]])

    @property
    def is_trusted(self) -> bool:
        """Whether the jobs may run outside the strict sandbox."""
        return not self.origin

    @property
    def gets_credentials(self) -> bool:
        """Whether the jobs may have a credential other than `github.token`, such as a secret or their machine's."""
        return self.is_trusted and not self.is_shadow and not self.has_unconfirmed_owner

    @property
    def is_restricted(self) -> bool:
        """Whether the jobs lack something that those of an ordinary push or submission have."""
        return not self.gets_credentials or self.is_debug or bool(self.denied) or self.cache_access != FULL_CACHE_ACCESS

    @property
    def reads_shared_actions(self) -> bool:
        """Whether the run can use the private actions and workflows that are shared with its repository."""
        return self.origin != "fork"

    @property
    def gets_identity_tokens(self) -> bool:
        """Whether the trigger allows OpenID Connect tokens. They name the owner, so a new one needs no confirmation."""
        return self.is_trusted and self.is_fetched and not self.is_shadow

    def allows_secrets(self, scope: str) -> bool:
        """Return whether the run can read the shared secrets of an environment, of "" or of DEPENDABOT_SCOPE."""
        if scope == DEPENDABOT_SCOPE:
            return self.origin == "dependabot" and not self.is_shadow and not self.has_unconfirmed_owner
        return self.gets_credentials and scope not in self.denied

    def filter_secrets(self, values: ScopedValues) -> ScopedValues:
        """Return those of a member's own secrets that the run can read."""
        return self.filter_variables(values) if self.gets_credentials else {}

    def filter_variables(self, values: ScopedValues) -> ScopedValues:
        """Return the variables that the run can read. Untrusted code gets none of any environment."""
        if not self.is_trusted:
            return {"": values.get("", {})}
        return {name: entries for name, entries in values.items() if name not in self.denied}

    def get_default_permissions(self, level: str) -> Permissions:
        """Return the permissions of a job that declares none, given its repository's `default_permissions`."""
        return get_default_permissions(level if self.is_trusted else "read")

    def limit_permissions(self, permissions: Permissions) -> Permissions:
        if not self.gets_identity_tokens:
            permissions = {scope: level for scope, level in permissions.items() if scope != "id-token"}
        return intersect_permissions(permissions, READ_ALL) if self.token == "read" else permissions

    def limit_cache_access(self, access: CacheAccess) -> CacheAccess:
        """Return what remains of the access that a `cache-mode` grants."""
        return access & self.cache_access_max

    def describe(self) -> str:
        """Summarize what follows from the trigger alone, in one line."""
        if self.origin:
            source = f"untrusted code from {describe_origin(self.origin)}, which requires the strict sandbox"
            secrets = "no stored secrets" if self.origin == "fork" else "only secrets that were set with --dependabot"
        elif self.is_fetched:
            source, secrets = "a commit that a poller fetched", "the secrets that the environment rules allow"
        else:
            source, secrets = "files that a machine submitted", "no shared secrets of protected environments"
            secrets += "" if self.is_debug else " without an approval"
        if self.has_unconfirmed_owner:
            secrets = "no secrets until an admin confirms the repository's new owner (see `coterie repository list`)"
        if self.is_shadow:
            source, secrets = f"a shadow run of {source}", "no secrets, environments or worker tasks"
        token = {
            "read": "a read-only token",
            "declared": "a token that writes only as `permissions` declares",
            "default": "a token with the workflow's permissions",
        }[self.token]
        return f"{'a debug run of ' if self.is_debug else ''}{source}; {secrets}; {token}"

    def describe_caches(self, access: CacheAccess) -> str:
        """Summarize the scopes that a job with this access uses, in one line."""
        *others, last = names = [_name_cache_ref(ref) for ref in self.cache_refs]
        sources = f"{', '.join(others)} and {last}" if others else last
        caches = "caches" if self.has_fetched_caches else "submitted runs' caches"
        restores = f"restores {caches} of {sources}" if "restore" in access else "restores no caches"
        target = f"{names[0]}, only for this submitter" if self.has_private_caches else names[0]
        saves = f"saves {'them ' if 'restore' in access else ''}for {target}" if "save" in access else "saves none"
        return f"{restores}, and {saves}"


def derive_authority(
    event: str,
    payload: Mapping[str, Json],
    git: RunMetadata,
    rules: "Rules | None" = None,
    *,
    environments: Collection[str] = (),
    shared: "SharedSelection | None" = None,
    withheld: Mapping[str, str] | None = None,
    declared_origin: UntrustedOrigin = "",
) -> JobAuthority:
    """Return the authority of a run. To grant anything, `git` must have a provenance that the clock confirms.

    `environments` are the names that the workflows use, and `shared` has the shared secrets that the run would get.
    `withheld` has the environments that an earlier decision denied, and `declared_origin` is the word of the `submit`
    op. Both can only reduce the authority.
    """
    rules, provenance = rules or {}, git.provenance
    origin = find_untrusted_origin(event, payload, git) or declared_origin
    is_fetched = provenance is not None and provenance.is_fetched and not git.is_debug
    denied = dict(withheld or {})
    if shared is not None and not is_fetched and not origin:  # untrusted code gets none of these secrets anyway
        denied |= {name: _format_unfetched(name) for name in _list_requiring_fetch(shared, provenance)}
    if shared is not None:
        denied |= shared.closed
    for name in sorted({*rules, *environments} - {""}) if git.is_debug else ():
        if is_protected(rule := rules.get(name), provenance) or (rule and (rule.restricts_refs or rule.approvers)):
            denied[name] = format_debug_denial(name)
    refs = _list_deployed_refs(event, git)
    for name, rule in rules.items():
        if origin:
            runs = "pull requests from forks" if origin == "fork" else "Dependabot's branches"
            denied[name] = f"the environment {name} is not available to {runs}"
        elif rejected := [ref for ref in refs if not rule.allows(ref)]:
            denied[name] = rule.explain_denial(name, rejected[0])
    if git.is_shadow:
        denied |= dict.fromkeys({ALL, *rules, *environments} - {""}, "a shadow run cannot use environments")
    event_git = merge_git_metadata(event, payload, git)
    cache_refs = _list_cache_refs(event, event_git, origin)
    cache_access_max = READ_CACHE_ACCESS if git.is_debug or git.repeats_fetch else FULL_CACHE_ACCESS
    if git.withholds_caches:
        cache_access_max = frozenset()
    return JobAuthority(
        origin=origin,
        is_fetched=is_fetched,
        is_debug=git.is_debug,
        is_shadow=git.is_shadow,
        has_unconfirmed_owner=bool(git.unconfirmed_owner),
        requester=git.requester,
        token="read" if origin == "fork" or git.is_shadow or not is_fetched else "declared" if origin else "default",
        cache_scopes=_list_cache_scopes(event_git, cache_refs),
        cache_refs=cache_refs,
        has_fetched_caches=has_fetched_caches(event_git),
        has_private_caches=bool(git.cache_submitters),
        cache_access=cache_access_max & READ_CACHE_ACCESS if _is_low_trust(event, event_git) else cache_access_max,
        cache_access_max=cache_access_max,
        denied=denied,
        approvers={
            name: rule.stored_approvers for name, rule in rules.items() if rule.approvers and name not in denied
        },
    )


def get_planned_authority(submission: Submission) -> JobAuthority:
    """Return the authority of a run according to its plan. Before a job starts, the clock must confirm the fetch."""
    return derive_authority(submission.event, submission.payload, submission.git)


def get_declared_authority(op: "Submit", provenance: Provenance | None) -> JobAuthority:
    """Return the authority of a run as far as its `submit` op shows it, which excludes caches and environments."""
    git = RunMetadata().with_provenance(provenance).with_pause(op.facts.pause_s if op.facts else 0)
    return derive_authority(op.event, {}, git, declared_origin=get_declared_origin(op.facts))


def confirm_provenance(git: RunMetadata, confirmed: Provenance | None) -> RunMetadata:
    """Replace a plan's provenance with the one that the clock confirms. If there is none, the run is not fetched."""
    return git.with_provenance(confirmed) if confirmed else git.without_fetch()


def is_protected(rule: "EnvironmentRules | None", provenance: Provenance | None) -> bool:
    """Return whether an environment is protected, which it is by default in an added repository.

    Its jobs then start at most once and cannot be debugged, and its shared secrets require a fetched commit.
    """
    if rule is None or rule.protected is None:
        return provenance is not None and provenance.is_added
    return rule.protected


def format_debug_denial(environment: str) -> str:
    subject = "an environment that" if environment == ALL else f"the environment {environment}, which"
    return f"a debug run cannot use {subject} is protected or has rules"


def _list_deployed_refs(event: str, git: RunMetadata) -> tuple[str, ...]:
    """Return the refs that an environment must allow.

    The author of a pull request chooses its base, so the base cannot stand in for the default branch, whose workflow
    `pull_request_target` runs. A simulated event has only the base.
    """
    if event != "pull_request_target" or not git.base_ref:
        return (git.ref,)
    return f"refs/heads/{git.base_ref}", *((git.ref,) if git.is_packed_by_poller else ())


def _list_requiring_fetch(shared: "SharedSelection", provenance: Provenance | None) -> list[str]:
    """Return the environments whose shared secrets a submitter's word about its repository and ref cannot unlock."""

    def requires_fetch(name: str, is_for_one_repository: bool) -> bool:
        rule = shared.rules.get(name)
        if rule is not None and (rule.restricts_refs or is_for_one_repository or name in shared.repository_rules):
            return True
        return is_protected(rule, provenance) and not (rule and rule.approvers)  # an approver vouches for the files

    secrets = (secret for secret in shared.secrets if secret.environment not in ("", DEPENDABOT_SCOPE))
    return [secret.environment for secret in secrets if requires_fetch(secret.environment, bool(secret.repository_id))]


def _format_unfetched(environment: str) -> str:
    return (
        f"the shared secrets of the environment {environment} are available only to commits that Coterie fetched from "
        "the repository; push the commit instead of submitting it, or rerun its first run on an admin's or a poller's "
        "machine. To open them to every submitter, an admin can set the environment's "
        "rules to just --no-protected, and share both for all repositories"
    )


def _list_cache_refs(event: str, git: RunMetadata, origin: UntrustedOrigin) -> tuple[str, ...]:
    """Return the run's ref, its base branch and the default branch, as cache scopes name them.

    A trial run has a scope of its own before these, so that what it saves never reaches a commit's real run.
    """
    ref = scope_ref(git.ref, git.provenance)
    branches = [git.base_ref, git.default_branch]
    if event == "pull_request_target" and has_branch_authority(git.ref, git.provenance):
        branches = [git.default_branch]
    # Other runs of the same ref have secrets, such as `pull_request_target`, and must not restore these files.
    ref += f":{origin}" if origin else ""
    refs = (ref, *(f"refs/heads/{branch.removeprefix('refs/heads/')}" for branch in branches if branch))
    if git.has_uncommitted_changes or git.is_shadow:
        refs = (f"{refs[0]}:trial", *refs)  # no ref contains a colon
    return tuple(dict.fromkeys(refs))


def _name_cache_ref(ref: str) -> str:
    """A submitter can put any text into its ref."""
    name = ref.removeprefix("refs/heads/")[:REF_CHARS_SHOWN]
    return "".join(character if character.isprintable() else "?" for character in name) or "runs without a ref"


def _list_cache_scopes(git: RunMetadata, refs: tuple[str, ...]) -> tuple[str, ...]:
    """The run of a member that may only submit has a scope of its own before that of each ref."""
    if submitters := git.cache_submitters:
        refs = tuple(name for ref in refs for name in (f"{ref}:by {submitters}", ref))
    return tuple(dict.fromkeys(format_cache_scope(git, ref) for ref in refs))


def _is_low_trust(event: str, git: RunMetadata) -> bool:
    """Return whether an outsider can influence what a run would save. A registered workflow can have any ref."""
    if event in CACHE_WRITING_EVENTS or git.has_uncommitted_changes:
        return False
    return event in PRIVILEGED_EVENTS or git.ref == f"refs/heads/{git.default_branch or git.ref_name}"
