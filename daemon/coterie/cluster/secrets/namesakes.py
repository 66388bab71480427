"""Closes an environment in a repository that has the name, but not the ID, to which its shared rules belong.

Shared rules belong to an ID, which changes if a repository is recreated, moved, or watched and then added. Local
secrets and those for all repositories would reach the new ID without the rules. The rules do not follow the name,
because they would replace those for all repositories, and because another person may have taken the name.
A repository that is renamed or transferred out of a pattern likewise keeps its secrets, but not the pattern's rules.
"""

import shlex
from collections.abc import Iterable
from dataclasses import dataclass

from coterie.source.git.repository_names import build_repository_facts
from coterie_protocols.replica.queries.repositories import RepositoryQueries
from coterie_protocols.scheduling.repository_patterns import matches_pattern
from coterie_protocols.workflow.run_metadata import RunMetadata
from coterie_protocols.workflow.secrets.shared_values import SharedRecord


@dataclass(frozen=True, slots=True)
class Namesakes:
    """Relates shared records to the recorded `repositories`."""

    repositories: RepositoryQueries

    def is_orphaned(self, record: SharedRecord) -> bool:
        """Return whether a record's repository was removed from the coterie, or was recreated on its host."""
        repository = self.repositories.get(record.repository_id)
        if repository is None:
            return bool(record.repository_id) and not record.pattern
        others = self.repositories if repository.state == "deleted" else ()
        return any(other.name == repository.name and not other.state for other in others)

    def get_repository_name(self, record: SharedRecord) -> str:
        """Return the name under which the commands show and accept a record."""
        repository = self.repositories.get_last_known(record.repository_id)
        return repository.bound_name if repository else record.repository_name

    def find_closing_rules(
        self, records: Iterable[SharedRecord], repository_id: str, git: RunMetadata | None = None
    ) -> list[SharedRecord]:
        """Return the rules that close their environments in a repository, or for a run with the metadata `git`."""
        rules = [record for record in records if record.kind == "environment" and record.repository_id]
        own = {record.environment for record in rules if record.repository_id == repository_id}
        return [item for item in rules if item.environment not in own and self._closes(item, repository_id, git)]

    def _closes(self, rules: SharedRecord, repository_id: str, git: RunMetadata | None) -> bool:
        if not rules.pattern:
            return self._shares_name(rules, repository_id) or (git is not None and self._is_named_by(rules, git))
        repository = self.repositories.get_last_known(repository_id)
        names = (*(repository.former_names.split() if repository else ()), git.origin if git else "")
        return not rules.selects(repository) and any(matches_pattern(rules.pattern, name) for name in names)

    def explain_closure(self, rules: SharedRecord, repository_id: str) -> tuple[str, str]:
        """Return why a run of a repository cannot use the environment of `rules`, and what an admin can do."""
        name, former = shlex.quote(rules.environment), self.get_repository_name(rules)
        fixes: list[str] = []
        if repository := self.repositories.get(repository_id):
            target = repository.name if repository.is_shared else repository.id  # watched clones share their name
            fixes.append(
                f"run `coterie environment set {name} --shared --repository {shlex.quote(target)}` with its rules"
            )
        else:
            fixes.append("add the repository, and set its rules")
        if self.is_orphaned(rules) or rules.pattern:
            fixes.append(
                f"drop the old ones with `coterie environment remove {name} --repository {shlex.quote(former)}`"
            )
        mismatch = ", which matches only a former name or the origin of this repository"
        cause = f"its rules were set for {former}{mismatch if rules.pattern else ' under another repository ID'}"
        return f"the environment {rules.environment} is closed, because {cause}", f"an admin can {', or '.join(fixes)}"

    def _shares_name(self, rules: SharedRecord, repository_id: str) -> bool:
        """A directory that is named `acme/app` matches that repository on every host."""
        names, path = self._list_names(repository_id)
        other_names, other_path = self._list_names(rules.repository_id)
        other_names.add(rules.repository_name.lower())
        return not names.isdisjoint(other_names) or path in other_names or other_path in names

    def _is_named_by(self, rules: SharedRecord, git: RunMetadata) -> bool:
        """Return whether a source tree comes from the rules' repository, even if it belongs to no recorded one."""
        names = {rules.repository_name, self.get_repository_name(rules)}
        # Another member may have an unrelated directory with the same path as a recorded one.
        folders = {build_repository_facts((name,)).folder for name in names if self.is_orphaned(rules)} - {""}
        return git.origin in names - {""} or git.folder in folders

    def _list_names(self, repository_id: str) -> tuple[set[str], str | None]:
        """Return a repository's names, and its name without the host."""
        repository = self.repositories.get_last_known(repository_id)
        if repository is None:
            return set(), None
        return {repository.name.lower(), repository.bound_name.lower()}, repository.full_name.lower()
