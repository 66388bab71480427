"""The rules that this machine's user set for deployment environments, by repository: one private file."""

import json
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Final

from coterie.cluster.secrets.value_file import ENVIRONMENTS_MAX, OPEN, REPOSITORIES_MAX
from coterie.source.git.repository_names import repository_name
from coterie.system.disk import disk_errors, require_known_format, write_file_durably
from coterie_protocols.errors import BadMessage, NotFound, UserError
from coterie_protocols.fields import Fields
from coterie_protocols.scheduling.approval import APPROVERS_MAX
from coterie_protocols.workflow.environments import (
    PATTERNS_MAX,
    EnvironmentRules,
    Rules,
    rules_to_value,
    rules_untrusted,
)
from coterie_protocols.workflow.filter_pattern import pattern_problem
from coterie_protocols.workflow.value_names import BadValue, checked_environment

FORMAT: Final = "coterie.environments/1"
NAME_CHARS_MAX: Final = 200
"""Labels of the runs that wait for an approval hold the name, and have 256 characters at most."""
_NO_RULES: Final[Rules] = {}


class EnvironmentStore:
    """The rules in the file `path`. Every change is durable when the call returns.

    Repositories are given in any spelling that `repository_name` takes, or as OPEN, which stands for all.
    """

    def __init__(self, path: Path) -> None:
        """Raises UserError where the file is there and cannot be read."""
        self._path = path
        self._kept = _read(path)

    def list(self) -> tuple[tuple[str, str, EnvironmentRules], ...]:
        """Repository, name and rules of each environment, those first that hold for all repositories."""
        return tuple(
            (repository, name, rules)
            for repository, environments in sorted(self._kept.items())
            for name, rules in sorted(environments.items())
        )

    def applying(self, repositories: Iterable[str] = ()) -> Rules:
        """The rules for runs of a repository with these names: its own, the last name first, else those for all."""
        merged: dict[str, EnvironmentRules] = {}
        for repository in (OPEN, *repositories):
            merged.update(self._kept.get(repository, _NO_RULES))
        return merged

    def names(self) -> frozenset[str]:
        """The environments that have rules, for whichever repository."""
        return frozenset(name for environments in self._kept.values() for name in environments)

    def set(self, name: str, repository: str, rules: EnvironmentRules) -> tuple[str, str]:
        """Gives an environment these rules in the place of those that it had; returns how repository and environment
        are called. Raises BadValue, DiskFailed."""
        name, repository = _checked(name, rules), self._known(repository)
        environments = self._kept.get(repository, _NO_RULES)
        if name not in environments and len(environments) >= ENVIRONMENTS_MAX:
            raise BadValue(f"{ENVIRONMENTS_MAX} environments have rules already", "see: coterie environment list")
        if repository not in self._kept and len(self._kept) > REPOSITORIES_MAX:
            raise BadValue(f"{REPOSITORIES_MAX} repositories have rules already", "see: coterie environment list")
        self._write({**self._kept, repository: {**environments, name: rules}})
        return repository, name

    def remove(self, name: str, repository: str = OPEN) -> None:
        """Forgets the rules of an environment. Raises NotFound, DiskFailed."""
        name, repository = checked_environment(name), self._known(repository)
        environments = dict(self._kept.get(repository, _NO_RULES))
        if environments.pop(name, None) is None:
            whose = f" in the repository {repository}" if repository else ""
            raise NotFound(f"the environment {name} has no rules{whose}", "see: coterie environment list")
        self._write({**self._kept, repository: environments})

    def _known(self, repository: str) -> str:
        """The name of a repository, which may also be spelt as `list` shows it."""
        return repository if repository == OPEN or repository in self._kept else repository_name(repository)

    def _write(self, kept: Mapping[str, Rules]) -> None:
        kept = {repository: environments for repository, environments in kept.items() if environments}
        document = {"format": FORMAT, "repositories": {name: rules_to_value(rules) for name, rules in kept.items()}}
        write_file_durably(self._path, json.dumps(document, indent=1).encode())
        self._kept = kept


def _checked(name: str, rules: EnvironmentRules) -> str:
    name = checked_environment(name)
    if not name or len(name) > NAME_CHARS_MAX:
        raise BadValue(f"{name[:80]!r} is no name for an environment", f"use 1 to {NAME_CHARS_MAX} characters")
    if not (rules.branches or rules.tags or rules.approvers):
        raise BadValue(f"no rule is given for the environment {name}", "give --branch, --tag or --approver")
    if len(rules.approvers) > APPROVERS_MAX or max(len(rules.branches), len(rules.tags)) > PATTERNS_MAX:
        limits = f"{APPROVERS_MAX} approvers, {PATTERNS_MAX} branches and as many tags"
        raise BadValue(f"the environment {name} has too many rules", f"it can have {limits}")
    for pattern in (*rules.branches, *rules.tags):
        if problem := pattern_problem(pattern):
            raise BadValue(problem, "see the filter patterns of GitHub Actions")
    return name


def _read(path: Path) -> Mapping[str, Rules]:
    try:
        with disk_errors(path):
            data = path.read_bytes()
    except FileNotFoundError:
        return {}
    try:
        f = Fields(json.loads(data), "environments")
        require_known_format(path, f.text("format"), FORMAT)
        if f.text("format") != FORMAT:
            raise BadMessage("another format")
        return f.mapping("repositories", REPOSITORIES_MAX + 1, _environments_of)
    except (ValueError, RecursionError, BadMessage):
        hint = "restore it from a backup, or remove it and set the rules again"
        raise UserError(f"{path} does not hold the rules of environments", hint) from None


def _environments_of(value: object) -> Rules:
    return Fields({"names": value}, "environments").mapping("names", ENVIRONMENTS_MAX, rules_untrusted)
