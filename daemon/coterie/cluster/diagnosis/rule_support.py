"""Finds the members whose release would not enforce the rules of an environment, or those of result reuse."""

from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

from coterie.formats.humanize import format_names
from coterie_protocols.clock.ops import Role
from coterie_protocols.clock.people import name_forge_approver
from coterie_protocols.replica.queries.interface import ReplicaQueries
from coterie_protocols.sync.messages import (
    COMMAND_VERSION,
    FINALITY_VERSION,
    FORMATS_VERSION,
    HORIZON_PARTS_VERSION,
    OWNERS_VERSION,
    PEOPLE_VERSION,
    REUSE_VERSION,
    VERSION,
)
from coterie_protocols.workflow.authority.environment_rules import EnvironmentRules

OLDER_MEMBERS_HINT: Final = "upgrade those machines, or remove them with `coterie peer remove`"
_VERSIONS: Final = {
    "0.2.0": HORIZON_PARTS_VERSION,
    "0.3.0": FINALITY_VERSION,
    "0.4.0": PEOPLE_VERSION,
    "0.5.0": REUSE_VERSION,
    "0.6.0": OWNERS_VERSION,
    "0.7.0": COMMAND_VERSION,
    "0.8.0": FORMATS_VERSION,
}
_RUNNERS: Final[tuple[Role, ...]] = ("work", "admin")
"""The roles that approve and run jobs. An admin can give itself any role."""


class _Rule(NamedTuple):
    """A kind of rule, the first release that enforces it, and the roles with which an older member can break it."""

    name: str
    is_used: Callable[[EnvironmentRules, bool], object]
    release: str
    roles: tuple[Role, ...] = _RUNNERS
    includes_pollers: bool = False


_RULES: Final = (
    _Rule("--branch", lambda rules, _: rules.branches, "0.2.0"),
    _Rule("--tag", lambda rules, _: rules.tags, "0.2.0"),
    _Rule("--approver", lambda rules, _: rules.approvers, "0.2.0"),
    _Rule("shared rules", lambda _, is_shared: is_shared, "0.3.0", (*_RUNNERS, "submit")),
    # Any older member keeps new runs on the rules that protect no job.
    _Rule("--protected", lambda rules, _: rules.protected, "0.3.0", (*_RUNNERS, "submit", "observe")),
    _Rule("users and teams as approvers", lambda rules, _: any(map(name_forge_approver, rules.approvers)), "0.4.0"),
    _Rule("--prevent-self-review", lambda rules, _: rules.prevent_self_review, "0.4.0"),
    # An older poller names an author as the actor, and an older voucher accepts an actor that is not confirmed.
    _Rule(
        "--prevent-self-review for some events",
        lambda rules, _: rules.prevent_self_review,
        "0.5.0",
        ("vouch", "admin"),
        includes_pollers=True,
    ),
)


def describe_ignored_rules(replica: ReplicaQueries, rules: EnvironmentRules, *, is_shared: bool) -> Iterator[str]:
    """Yield a warning for each rule that a member would ignore, even if that member is offline now."""
    for rule in (rule for rule in _RULES if rule.is_used(rules, is_shared)):
        if names := _name_older(replica, rule.release, rule.roles, includes_pollers=rule.includes_pollers):
            yield f"{names} would ignore {rule.name} until upgraded to {rule.release} or later"


def describe_ignored_patterns(replica: ReplicaQueries) -> Iterator[str]:
    """Yield a warning if a member would start or run jobs without the shared values and rules of patterns."""
    if names := _name_older(replica, "0.5.0", (*_RUNNERS, "submit"), includes_pollers=False):
        yield f"{names} would ignore the shared values and rules of patterns until upgraded to 0.5.0 or later"


def describe_reused_gates(replica: ReplicaQueries) -> Iterator[str]:
    """Yield a warning if an older member can poll. It records the tree by which older workers reuse any job."""
    if names := _name_older(replica, "0.5.0", (), includes_pollers=True):
        yield (
            f"in the runs that {names} would poll, machines before 0.5.0 also reuse the jobs that gate deployments; "
            "upgrade them, or use `coterie repository add --no-reuse-results`"
        )


def describe_unshared_workflows(replica: ReplicaQueries) -> Iterator[str]:
    """Yield a warning if an older member can poll, relay or run a job that needs a shared workflow or action."""
    if names := _name_older(replica, "0.5.0", ("work",), includes_pollers=True):
        yield f"{names} would ignore --share-workflows until upgraded to 0.5.0 or later"


def name_release(version: int) -> str:
    """Return the release, such as `0.4`, that has a protocol version. Patch releases share theirs."""
    if version > VERSION:
        return "newer"
    release = next(release for release, newest in {"0.1.0": 1, **_VERSIONS}.items() if version <= newest)
    return release.removesuffix(".0")


def _name_older(replica: ReplicaQueries, release: str, roles: tuple[Role, ...], *, includes_pollers: bool) -> str:
    members, is_poller = replica.members, replica.coterie.repositories.is_poller
    able = {*members.find_with_role(*roles), *filter(is_poller, members if includes_pollers else ())}
    older = able.intersection(members.find_older_than(_VERSIONS[release]))
    return format_names(sorted(map(members.get_name, older))) if older else ""
