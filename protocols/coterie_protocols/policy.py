"""Policies, with which the owner of a machine restricts the tasks that it executes.

All peers evaluate a policy identically.
"""

import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import asdict, dataclass
from functools import lru_cache
from typing import TYPE_CHECKING, Final, Literal, cast

from coterie_protocols.errors import UserError
from coterie_protocols.fields import Fields
from coterie_protocols.formats.commit_ids import COMMIT_ID
from coterie_protocols.formats.ref_names import shorten_ref
from coterie_protocols.names import (
    CONTAINERS_LABEL,
    ENGINE_ACTION,
    IMAGE_PREFIX,
    OFFLINE_LABEL,
    PILOT_ACTION,
    STATE_ACTION,
    PeerId,
)
from coterie_protocols.privileges import Privilege

if TYPE_CHECKING:
    from coterie_protocols.encoding import Value

PATTERNS_MAX: Final = 64
"""The maximum number of patterns in one allowlist."""
POLICY_BYTES_MAX: Final = 3072
"""The maximum encoded size of a policy. A policy of this size always fits into an announcement."""
_FULL_COMMIT: Final = re.compile(rf".*@{COMMIT_ID}", re.DOTALL)
_IMAGE_DIGEST: Final = re.compile(r".*@sha256:[0-9a-f]{64}", re.DOTALL)

Allowlist = tuple[str, ...] | None
"""A list of allowed patterns, in which `*` matches any text. None allows everything."""
SandboxGap = Literal["", "packages", "tun", "kernel", "containers"]
"""What a machine lacks for the strict sandbox. With `containers`, it can run only the jobs that use none."""
_GAP_REASONS: Final[Mapping[SandboxGap, str]] = {
    "packages": "which is not installed there: install slirp4netns and nftables, and restart its daemon",
    "tun": "which needs /dev/net/tun: give its daemon access (for the system service: `sudo coterie service install`)",
    "kernel": "which needs namespaces and nftables: `coterie doctor` on that machine says how to enable them",
    "containers": (
        "which cannot confine containers: instead of `container`, `services` or a container action, install and start "
        "the program in a step, or push the reviewed commit to a branch of your own"
    ),
}
LACKS_SANDBOX: Final = "has no sandbox, so it runs only its own jobs unless its owner sets `isolation: host`"
STANDARD_ISOLATION_HINT: Final = "on a disposable machine, `untrusted_isolation: standard` lifts the requirement"


@dataclass(frozen=True, slots=True)
class Policy:
    """The tasks that a machine is willing to execute. A field that is not set allows everything.

    `submitters` are peer ids. `repositories` have the form host/owner/name and `actions` the form owner/name@ref, both
    lowercase except for the ref. A task satisfies `labels` if it requests at least one of them, and `tags` if it has at
    least one of them. `pinned` allows only actions that are pinned to a full commit hash. If `network` is `none`, only
    jobs without network access are allowed. Without `shells`, the jobs of debug runs are denied. Without
    `untrusted`, runs of untrusted code are denied. `sandbox_gap` and `lacks_sandbox` are detected by the machine, not
    set by its owner. With `lacks_sandbox`, it runs only its own jobs.
    """

    submitters: Allowlist = None
    repositories: Allowlist = None
    refs: Allowlist = None
    actions: Allowlist = None
    pinned: bool = False
    labels: Allowlist = None
    events: Allowlist = None
    network: Literal["any", "none"] = "any"
    tags: Allowlist = None
    shells: bool = True
    untrusted: bool = True
    sandbox_gap: SandboxGap = ""
    lacks_sandbox: bool = False


ALLOW_ALL: Final = Policy()


class DeniedByPolicy(UserError):
    """This machine's policy denies a task that it has claimed, so another machine must execute the task."""

    code = "not-served"

    def __init__(self, reason: str) -> None:
        super().__init__(f"denied by this machine's policy: {reason}", "see: coterie policy check --help")


@dataclass(frozen=True, slots=True)
class TaskFacts:
    """The properties of a task that policies check before it runs. An empty string or None means unknown.

    `owners` holds the submitter and, for an automatically started run, the member that registered the workflow. If
    `steps` is false, the task only evaluates expressions, so it has no labels and needs no network. If `for_worker` is
    true, the task goes to a program that the machine's owner runs, so only the policy's `submitters` and `events`
    apply. `privileges` are those that a temporary member needs for the task. If a poller fetched the run's commit,
    `added_by` has the members that have added or recorded the repository.
    """

    owners: tuple[PeerId, ...]
    event: str
    labels: frozenset[str]
    repository: str = ""
    ref: str = ""
    actions: tuple[str, ...] | None = None
    steps: bool = True
    for_worker: bool = False
    tags: tuple[str, ...] = ()
    is_debug: bool = False
    is_untrusted: bool = False
    privileges: tuple[Privilege, ...] = ()
    added_by: tuple[PeerId, ...] = ()

    def belongs_to(self, peer: PeerId) -> bool:
        """Return whether no other member has had a say in what the task runs."""
        return set(self.owners) == {peer} and (not self.added_by or peer in self.added_by)


@lru_cache(maxsize=8192)  # the scheduler checks every waiting task repeatedly
def find_policy_violation(policy: Policy, facts: TaskFacts) -> str:
    """Return a human-readable reason why the policy denies the task, or an empty string if it allows the task."""
    checks = (_check_submitter, _check_event) if facts.for_worker else _CHECKS
    return next(filter(None, (check(policy, facts) for check in checks)), "")


def may_run_repository(policy: Policy, names: Iterable[str]) -> bool:
    """Return whether a policy allows any job of a repository that has these names, or of any repository if none."""
    if () in (policy.submitters, policy.repositories, policy.refs, policy.events):
        return False
    denials = [_is_denied(policy.repositories, name) for name in names]
    return not denials or not all(denials)


def allows_discovered_workflows(allowed: Iterable[str], repository: str, ref: str, default_branch: str) -> bool:
    """Return whether the workflows on `ref` of a discovered repository may run automatically on this machine.

    `allowed` has patterns such as `github.com/acme/app@main`. The ref may be short or fully qualified; a pattern
    without a ref matches only the default branch. `repository` must be lowercase and include the host.
    """
    for pattern in allowed:
        repository_pattern, separator, ref_pattern = pattern.partition("@")
        ref_matches = (
            matches_pattern(ref_pattern, shorten_ref(ref)) or matches_pattern(ref_pattern, ref)
            if separator
            else ref == f"refs/heads/{default_branch}"
        )
        if ref_matches and matches_pattern(repository_pattern, repository):
            return True
    return False


def matches_pattern(pattern: str, text: str) -> bool:
    """Return whether `text` matches `pattern`.

    Matching must take linear time, because patterns also come from other peers.
    """
    if "*" not in pattern:
        return text == pattern
    first, *middle, last = pattern.split("*")
    if not text.startswith(first) or not text.endswith(last):
        return False
    position, end = len(first), len(text) - len(last)
    for part in middle:
        index = text.find(part, position, max(position, end))
        if index < 0:
            return False
        position = index + len(part)
    return position <= end


def _check_submitter(policy: Policy, facts: TaskFacts) -> str:
    denied = [owner for owner in facts.owners if _is_denied(policy.submitters, owner)]
    if not denied:
        return ""
    subject = "its submitter" if denied[0] == facts.owners[0] else "the machine that registered or requested it"
    return f"{subject} is not allowed by `submitters`"


def _check_event(policy: Policy, facts: TaskFacts) -> str:
    return f"the event {facts.event} is not allowed by `events`" if _is_denied(policy.events, facts.event) else ""


def _check_repository(policy: Policy, facts: TaskFacts) -> str:
    return _check_allowlist("repository", "repositories", policy.repositories, facts.repository)


def _check_ref(policy: Policy, facts: TaskFacts) -> str:
    return _check_allowlist("ref", "refs", policy.refs, facts.ref)


def _check_allowlist(subject: str, key: str, allowed: Allowlist, value: str) -> str:
    if allowed is not None and not value:
        return f"its {subject} is unknown, and `{key}` is set"
    return f"the {subject} {value} is not allowed by `{key}`" if _is_denied(allowed, value) else ""


def _check_actions(policy: Policy, facts: TaskFacts) -> str:
    if policy.actions is None and not policy.pinned:
        return ""
    if facts.actions is None:
        return f"its actions are unknown, and `{'pinned' if policy.actions is None else 'actions'}` is set"
    return next(filter(None, (find_action_violation(policy, action) for action in facts.actions)), "")


def find_action_violation(policy: Policy, action: str) -> str:
    """Return the reason why the policy denies an action, or an empty string if it allows the action.

    This function also checks actions that are discovered at run time.
    """
    if action.partition("@")[0] in (STATE_ACTION, ENGINE_ACTION, PILOT_ACTION):
        return ""  # they are part of the daemon, and run no other code
    if _is_denied(policy.actions, action):
        return f"the action {action} is not allowed by `actions`"
    if policy.pinned and not _is_pinned(action):
        return f"the action {action} is not pinned to a full commit hash, and `pinned` is set"
    return ""


def _is_pinned(action: str) -> bool:
    return (_IMAGE_DIGEST if action.startswith(IMAGE_PREFIX) else _FULL_COMMIT).fullmatch(action) is not None


def _check_labels(policy: Policy, facts: TaskFacts) -> str:
    if policy.labels is None or not facts.steps or any(not _is_denied(policy.labels, label) for label in facts.labels):
        return ""
    return f"it requests none of the allowed `labels`: {', '.join(policy.labels)}"


def _check_tags(policy: Policy, facts: TaskFacts) -> str:
    if policy.tags is None or any(not _is_denied(policy.tags, tag) for tag in facts.tags):
        return ""
    return f"it has none of the allowed `tags`: {', '.join(policy.tags)}"


def _check_network(policy: Policy, facts: TaskFacts) -> str:
    if policy.network == "any" or not facts.steps or OFFLINE_LABEL in facts.labels:
        return ""
    return f"it does not request the label {OFFLINE_LABEL}, and `network` is none"


def _check_shells(policy: Policy, facts: TaskFacts) -> str:
    return "it belongs to a debug run, and `shells` is false" if facts.is_debug and not policy.shells else ""


def _check_untrusted(policy: Policy, facts: TaskFacts) -> str:
    if not facts.is_untrusted:
        return ""
    if not policy.untrusted:
        return "it runs code from a fork or Dependabot, and `untrusted` is false"
    is_affected = facts.steps and (policy.sandbox_gap != "containers" or CONTAINERS_LABEL in facts.labels)
    return describe_sandbox_gap(policy.sandbox_gap) if policy.sandbox_gap and is_affected else ""


def describe_sandbox_gap(gap: SandboxGap) -> str:
    """Return why a machine declines an untrusted job, and what its owner can do about it."""
    return f"code from a fork or Dependabot requires the strict sandbox, {_GAP_REASONS[gap]}; {STANDARD_ISOLATION_HINT}"


def _is_denied(allowed: Allowlist, name: str) -> bool:
    return allowed is not None and not any(matches_pattern(pattern, name) for pattern in allowed)


_CHECKS: Final[tuple[Callable[[Policy, TaskFacts], str], ...]] = (
    _check_submitter,
    _check_event,
    _check_repository,
    _check_ref,
    _check_actions,
    _check_labels,
    _check_tags,
    _check_network,
    _check_shells,
    _check_untrusted,
)


def policy_to_value(policy: Policy) -> "dict[str, Value]":
    """Return the wire representation of a policy, which contains only the fields that are set."""
    defaults = asdict(ALLOW_ALL)
    return {
        key: list(value) if isinstance(value, tuple) else value
        for key, value in asdict(policy).items()
        if value != defaults[key]
    }


def parse_policy_untrusted(value: object) -> Policy:
    """Parse a policy from a decoded map, ignoring unknown keys. Raise BadMessage if it is malformed."""
    fields = Fields(value, "policy")

    def names(key: str) -> Allowlist:
        return fields.strings(key, PATTERNS_MAX) if fields.has(key) else None

    gap = fields.optional_text("sandbox_gap") or ""
    return Policy(
        submitters=names("submitters"),
        repositories=names("repositories"),
        refs=names("refs"),
        actions=names("actions"),
        pinned=fields.has("pinned") and fields.flag("pinned"),
        labels=names("labels"),
        events=names("events"),
        tags=names("tags"),
        shells=not fields.has("shells") or fields.flag("shells"),
        untrusted=not fields.has("untrusted") or fields.flag("untrusted"),
        sandbox_gap=next((known for known in _GAP_REASONS if known == gap), "kernel" if gap else ""),
        lacks_sandbox=fields.has("lacks_sandbox") and fields.flag("lacks_sandbox"),
        network=cast(Literal["any", "none"], fields.choice("network", frozenset({"any", "none"})))
        if fields.has("network")
        else "any",
    )
