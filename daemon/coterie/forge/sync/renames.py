"""Finds the settings that still use a repository's former name.

They do not follow a rename. Any poller can write former names into the clock, and could otherwise direct the secrets of
one repository to another.
"""

from collections.abc import Collection, Iterator, Sequence

from coterie_protocols.policy import matches_pattern
from coterie_protocols.replica.queries.interface import ReplicaQueries
from coterie_protocols.scheduling.repositories import Repository


def list_rename_problems(
    replica: ReplicaQueries, repository: Repository, bound_names: Collection[str], allow: Sequence[str]
) -> Iterator[str]:
    """Yield what no longer applies to a repository since it was renamed.

    `bound_names` are the repositories for which this machine stores values or rules, and `allow` is its `policy.allow`.
    """
    name, in_use = repository.name.lower(), {other.name.lower() for other in replica.coterie.repositories}
    policies = [("this machine's `policy.allow`", [pattern.partition("@")[0] for pattern in allow])]
    for member in replica.members.find_with_role("work"):
        label = f"`policy.repositories` on {replica.members.get_name(member)}"
        policies.append((label, list(replica.capacity.get_policy(member).repositories or ())))
    for former in repository.former_names.lower().split():
        if former in in_use:
            continue
        if any(matches_pattern(scope, former) and not matches_pattern(scope, name) for scope in bound_names):
            yield (
                f"this machine has local secrets, variables or environment rules for the former name {former}, which "
                f"no longer apply; set them again with `--repository {name}`, and remove the old ones"
            )
        for label, patterns in policies:
            if _matches(patterns, former) and not _matches(patterns, name):
                yield f"{label} matches only the former name {former}; change it to {name}"


def _matches(patterns: Sequence[str], name: str) -> bool:
    return any(matches_pattern(pattern, name) for pattern in patterns)
