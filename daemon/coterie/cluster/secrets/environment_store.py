"""Stores environment protection rules by repository, in one private file."""

import json
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Final

from coterie.cluster.secrets.value_file import ALL_REPOSITORIES, ENVIRONMENTS_MAX, REPOSITORIES_MAX
from coterie.source.git.repository_names import normalize_repository_name
from coterie.system.disk import require_known_format, translate_disk_errors, write_file_durably
from coterie_protocols.errors import BadMessage, NotFound, UserError
from coterie_protocols.fields import Fields
from coterie_protocols.scheduling.authority.approval import APPROVERS_MAX
from coterie_protocols.scheduling.repository_patterns import matches_pattern
from coterie_protocols.workflow.authority.environment_rules import (
    PATTERNS_MAX,
    EnvironmentRules,
    Rules,
    parse_rules_untrusted,
    serialize_rules,
)
from coterie_protocols.workflow.events.filter_pattern import validate_pattern
from coterie_protocols.workflow.secrets.secret_validation import BadValue, validate_environment
from coterie_protocols.workflow.secrets.value_scopes import is_pattern_scope, rank_scope

FORMAT: Final = "coterie.environments/1"
NAME_CHARS_MAX: Final = 200
"""The name becomes part of a label on jobs that wait for approval, and labels are limited to 256 characters."""
_NO_RULES: Final[Rules] = {}
_NamesByPattern = Mapping[str, Sequence[str]]


class EnvironmentStore:
    """Stores environment rules in the file `path`. Every change is durable when the call returns.

    A repository can be given in any form that `normalize_repository_name` accepts, or as ALL_REPOSITORIES.
    """

    def __init__(self, path: Path) -> None:
        """Load the file. Raise UserError if it exists but cannot be read."""
        self._path = path
        self._rules, self._patterns = _read(path)
        self.revision = 0
        """The number of changes since the file was loaded."""

    def list(self) -> tuple[tuple[str, str, EnvironmentRules], ...]:
        """Return (repository, name, rules) for each environment, starting with those for all repositories."""
        return tuple(
            (repository, name, rules)
            for repository, environments in sorted(self._rules.items())
            for name, rules in sorted(environments.items())
        )

    def get_rules(self, repositories: Iterable[str] = ()) -> Rules:
        """Return the rules for a repository, whose alternative names are `repositories`.

        Later names override earlier ones, then the patterns that match one, then the rules for all repositories.
        """
        merged, names = dict(self._rules.get(ALL_REPOSITORIES, _NO_RULES)), tuple(repositories)
        for pattern in sorted(self._patterns, key=rank_scope):
            if any(matches_pattern(pattern, name) for name in names):
                rules = self._rules.get(pattern, _NO_RULES)
                merged.update({name: rules[name] for name in rules if self.is_pattern(pattern, name)})
        for repository in names:
            merged.update(self._rules.get(repository, _NO_RULES))
        return merged

    def is_pattern(self, repository: str, name: str) -> bool:
        """Return whether stored rules are for a pattern. Releases before 0.5.0 took one for a name, and it stays so."""
        return name in self._patterns.get(repository, ())

    def get(self, name: str, repository: str = ALL_REPOSITORIES) -> EnvironmentRules | None:
        """Return the rules with exactly this scope, or None if there are none. May raise BadValue."""
        return self._rules.get(self._normalize_repository(repository), _NO_RULES).get(validate_environment(name))

    def get_names(self) -> frozenset[str]:
        """Return the names of the environments that have rules in any repository."""
        return frozenset(name for environments in self._rules.values() for name in environments)

    def set(self, name: str, repository: str, rules: EnvironmentRules) -> tuple[str, str]:
        """Replace the rules of an environment. May raise BadValue or DiskFailed.

        Return the normalized names of the repository and the environment.
        """
        name, repository = validate_rules(name, rules), self._normalize_repository(repository)
        environments = self._rules.get(repository, _NO_RULES)
        if name not in environments and len(environments) >= ENVIRONMENTS_MAX:
            raise BadValue(
                f"the limit of {ENVIRONMENTS_MAX} environments with rules has been reached",
                "see: coterie environment list",
            )
        if repository not in self._rules and len(self._rules) > REPOSITORIES_MAX:
            raise BadValue(
                f"the limit of {REPOSITORIES_MAX} repositories with rules has been reached",
                "see: coterie environment list",
            )
        patterns = {repository: (*self._patterns.get(repository, ()), name)} if is_pattern_scope(repository) else {}
        self._write({**self._rules, repository: {**environments, name: rules}}, {**self._patterns, **patterns})
        return repository, name

    def remove(self, name: str, repository: str = ALL_REPOSITORIES) -> None:
        """Delete the rules of an environment. May raise NotFound or DiskFailed."""
        name, repository = validate_environment(name), self._normalize_repository(repository)
        environments = dict(self._rules.get(repository, _NO_RULES))
        if environments.pop(name, None) is None:
            repository_suffix = f" in the repository {repository}" if repository else ""
            raise NotFound(f"the environment {name} has no rules{repository_suffix}", "see: coterie environment list")
        self._write({**self._rules, repository: environments}, self._patterns)

    def _normalize_repository(self, repository: str) -> str:
        """Normalize a repository name. Names that `list` returns are accepted unchanged."""
        return (
            repository
            if repository == ALL_REPOSITORIES or repository in self._rules
            else normalize_repository_name(repository)
        )

    def _write(self, rules_by_repository: Mapping[str, Rules], patterns: _NamesByPattern) -> None:
        rules_by_repository = {
            repository: environments for repository, environments in rules_by_repository.items() if environments
        }
        patterns = {
            pattern: [name for name in environments if name in patterns[pattern]]
            for pattern, environments in rules_by_repository.items()
            if pattern in patterns
        }
        document = {
            "format": FORMAT,
            "repositories": {name: serialize_rules(rules) for name, rules in rules_by_repository.items()},
            **({"patterns": patterns} if patterns else {}),
        }
        write_file_durably(self._path, json.dumps(document, indent=1).encode())
        self._rules, self._patterns = rules_by_repository, patterns
        self.revision += 1


def validate_rules(name: str, rules: EnvironmentRules) -> str:
    """Return the normalized name of an environment. Raise BadValue if the name or the rules are invalid."""
    name = validate_environment(name)
    if not name or len(name) > NAME_CHARS_MAX:
        raise BadValue(f"invalid environment name {name[:80]!r}", f"use 1 to {NAME_CHARS_MAX} characters")
    if rules.prevent_self_review and not rules.approvers:
        raise BadValue("--prevent-self-review applies only to approvals", "add --approver")
    if not (rules.branches or rules.tags or rules.approvers) and rules.protected is None:
        raise BadValue(
            f"no rules were specified for the environment {name}", "use --branch, --tag, --approver or --protected"
        )
    if len(rules.stored_approvers) > APPROVERS_MAX or max(len(rules.branches), len(rules.tags)) > PATTERNS_MAX:
        count = APPROVERS_MAX - rules.prevent_self_review
        limits = f"{count} approvers, {PATTERNS_MAX} branch patterns and {PATTERNS_MAX} tag patterns"
        raise BadValue(f"the environment {name} has too many rules", f"the limits are {limits}")
    if any(len(approver) > NAME_CHARS_MAX for approver in rules.approvers):
        raise BadValue(f"an approver of the environment {name} has more than {NAME_CHARS_MAX} characters")
    for pattern in (*rules.branches, *rules.tags):
        if problem := validate_pattern(pattern):
            raise BadValue(problem, "see the filter pattern syntax of GitHub Actions")
    return name


def _read(path: Path) -> tuple[Mapping[str, Rules], _NamesByPattern]:
    try:
        with translate_disk_errors(path):
            data = path.read_bytes()
    except FileNotFoundError:
        return {}, {}
    try:
        fields = Fields(json.loads(data), "environments")
        require_known_format(path, fields.text("format"), FORMAT)
        if fields.text("format") != FORMAT:
            raise BadMessage("unsupported format")
        patterns = fields.mapping("patterns", REPOSITORIES_MAX + 1, _parse_names)
        return fields.mapping("repositories", REPOSITORIES_MAX + 1, _parse_environments), patterns
    except (ValueError, RecursionError, BadMessage):
        hint = "restore the file from a backup, or delete it and set the rules again"
        raise UserError(f"{path} is not a valid environment rules file", hint) from None


def _parse_names(value: object) -> Sequence[str]:
    return Fields({"names": value}, "patterns").strings("names", ENVIRONMENTS_MAX)


def _parse_environments(value: object) -> Rules:
    return Fields({"names": value}, "environments").mapping("names", ENVIRONMENTS_MAX, parse_rules_untrusted)
