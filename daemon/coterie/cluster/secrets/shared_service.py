"""Lists and changes the shared secrets, variables and environment rules."""

import re
import secrets
import shlex
from collections.abc import Callable, Container, Iterator, Sequence
from dataclasses import dataclass, field, replace
from typing import Final, TypeVar

import trio

from coterie.cluster.repository_records import read_notes, update_notes
from coterie.cluster.runs.approvals import EnvironmentService, build_environment_view
from coterie.cluster.secrets.clone_rules import build_clone_error, find_exposed_origin, is_known_as
from coterie.cluster.secrets.environment_store import validate_rules
from coterie.cluster.secrets.record_notes import PATTERN_CHARS_MAX
from coterie.cluster.secrets.rule_coverage import (
    SET_ALL_RULES_HINT,
    LocalRules,
    RuleCoverage,
    combine_rules,
    repeats_rules,
)
from coterie.cluster.secrets.shared_store import SharedStore
from coterie.cluster.secrets.value_file import ALL_REPOSITORIES, ValueKind
from coterie.cluster.secrets.value_store import ValueStore, ValueStores
from coterie.cluster.secrets.views import EnvironmentView, ValueView
from coterie.node.interface import Node
from coterie.source.git.repository_names import normalize_repository_name
from coterie.system.wall_clock import format_rfc3339
from coterie_protocols.errors import LOST_ADMIN_HINT, NotAllowed, NotFound, UserError
from coterie_protocols.scheduling.authority.environment_holds import HELD, HOLDS, RELEASED, is_held
from coterie_protocols.scheduling.repositories import Repository, build_topic
from coterie_protocols.workflow.authority.environment_rules import EnvironmentRules
from coterie_protocols.workflow.secrets.secret_validation import (
    BadValue,
    validate_environment,
    validate_name,
    validate_value,
)
from coterie_protocols.workflow.secrets.shared_values import (
    SECRET_RANDOM_BYTES,
    SharedKind,
    SharedRecord,
    encode_rules,
    read_rules,
    seal_secret,
)
from coterie_protocols.workflow.secrets.value_scopes import is_pattern_scope, selects_repository

RECORDS_MAX: Final = 2_000
ASK_ADMIN_HINT: Final = f"a shared secret needs shared rules: set them on an admin's machine; {LOST_ADMIN_HINT}"


ScopedView = TypeVar("ScopedView", ValueView, EnvironmentView)


@dataclass(slots=True)
class SharedValueService:
    """Changes the shared values through `peer`. A shared value replaces the one in `local` that has the same scope.

    A repository or a pattern can be given in any form that `normalize_repository_name` accepts, or as ALL_REPOSITORIES.
    Every change is durable when the call returns, and may raise UserError.
    """

    node: Node
    store: SharedStore
    local: ValueStores
    wall_ms: Callable[[], int]
    get_watched_names: Callable[[str], Container[str]] = lambda _: ()
    """Returns the names whose local rules apply to a directory that this machine watches, given its ID."""
    _lock: trio.Lock = field(default_factory=trio.Lock)

    @property
    def _coverage(self) -> RuleCoverage:
        return RuleCoverage(self.node.coterie.repositories)

    def is_shared_by_default(self, repository: str) -> bool:
        """Return whether new values for a scope are shared, which they are if it selects an added repository."""
        scope, repositories = self._get_scope(repository), self.node.coterie.repositories
        return any(
            item.mode == "added" and (item.id == scope or selects_repository(scope, item)) for item in repositories
        )

    def add_matches(self, view: ScopedView) -> ScopedView:
        """Return a local or shared entry with the names of the repositories that its pattern selects."""
        private_only = isinstance(view, ValueView) and view.value is None and not view.includes_public
        candidates = self.node.coterie.repositories if view.is_pattern else ()
        matches = (item for item in candidates if selects_repository(view.repository, item, private_only=private_only))
        return replace(view, matches=tuple(item.name for item in matches))

    def find_rules(self, repository: str, name: str) -> SharedRecord | None:
        """Return the shared rules of an environment that apply to a repository, or to all of a wider scope."""
        rules = self._list_records("environment")
        return self._coverage.find_effective(rules, validate_environment(name), self._get_scope(repository))

    def has(self, kind: SharedKind, repository: str, environment: str, name: str = "") -> bool:
        """Return whether a value is shared. `name` is empty for the rules of an environment."""
        return self._find_record(kind, repository, environment, name) is not None

    def can_remove(self, kind: SharedKind, repository: str, environment: str, name: str = "") -> bool:
        """Like `has`, but include the values that a removed repository of that name has left."""
        return self._find_removable(kind, repository, environment, name) is not None

    def list_values(self, kind: ValueKind) -> tuple[ValueView, ...]:
        """Return the shared secrets or variables, by repository, environment and name."""
        return tuple(map(self._build_value_view, self._list_records(kind)))

    def list_environments(self) -> tuple[EnvironmentView, ...]:
        """Return the environments that have shared rules."""
        records, closes = self._list_records("environment"), dict[str, tuple[str, ...]]()
        for repository, rules in self._iter_closures(records):
            closes[rules.id] = (*closes.get(rules.id, ()), repository.bound_name)
        return tuple(replace(self._build_environment_view(item), closes=closes.get(item.id, ())) for item in records)

    def explain_closed_environments(self) -> Iterator[tuple[str, str]]:
        """Yield a problem and a fix for each environment that a repository cannot use until it has its own rules."""
        for repository, rules in self._iter_closures(self._list_records("environment")):
            problem, fix = self.store.namesakes.explain_closure(rules, repository.id)
            yield f"in {repository.name}, {problem}", fix
        names = {record.environment for record in self.store.records.read_all().values()}
        scopes = ("", *(repository.id for repository in self.node.coterie.repositories))
        unreadable = (rules for scope in scopes for rules in self.store.find_unreadable_rules(scope, names))
        yield from map(self.store.explain_unreadable, dict.fromkeys(unreadable))

    def _iter_closures(self, records: Sequence[SharedRecord]) -> Iterator[tuple[Repository, SharedRecord]]:
        for repository in self.node.coterie.repositories if records else ():
            for rules in () if repository.state else self.store.namesakes.find_closing_rules(records, repository.id):
                yield repository, rules

    async def set_value(
        self, kind: ValueKind, repository: str, environment: str, name: str, value: str, public: bool = False
    ) -> ValueView:
        """Add or replace a shared secret or variable. With `public`, a pattern's secret skips no repository."""
        record = self._create_record(kind, repository, validate_environment(environment), validate_name(name))
        record = replace(record, includes_public=public)
        validate_value(record.name, value)
        if not _is_encodable(value):
            raise BadValue(f"the value of {record.name} is not valid UTF-8", "encode it as base64")
        if kind == "secret":
            self._require_shared_rules((record,), self._list_records("environment"))
            readers = self.store.list_readers(record, is_new_value=True)
            sealed, digest = seal_secret(value, readers, secrets.token_bytes(SECRET_RANDOM_BYTES))
            record = replace(record, content=sealed, digest=digest)
        else:
            record = replace(record, content=value)
        await self._write(record)
        local = self._get_local_store(kind)
        if self._may_be_local(record) and local.get(record.name, record.environment, record.repository_name):
            local.remove(record.name, record.environment, record.repository_name)
        return self._build_value_view(record)

    async def share_value(self, kind: ValueKind, repository: str, environment: str, name: str) -> ValueView:
        """Turn a secret or variable that is stored on this machine into a shared one."""
        entry = self._get_local_store(kind).get(name, environment, repository)
        if entry is None:
            raise NotFound(
                f"this machine stores no {kind} {validate_name(name)} with that environment and repository",
                f"see: coterie {kind} list",
            )
        return await self.set_value(kind, repository, environment, name, entry.value, entry.includes_public)

    async def set_environment(self, environment: EnvironmentView) -> EnvironmentView:
        """Replace the shared rules of an environment. Approvers may be given by name."""
        rules = EnvironmentService(self.local.environments, self.node).resolve_rules(environment)
        return await self._set_rules(environment.repository, environment.name, rules)

    async def share_environment(self, repository: str, name: str) -> EnvironmentView:
        """Add the rules that are stored on this machine to the shared ones. Raise UserError if they conflict."""
        return await self._set_rules(repository, name, self._merge_local_rules(repository, name))

    def advise_sharing(self, repository: str, name: str) -> str:
        """Return the command that shares local rules or, if it would fail, what to do instead."""
        try:
            self._create_rules_record(repository, name, self._merge_local_rules(repository, name))
        except UserError as error:
            return f"{error.message}; {error.hint}"
        return f"run `{_format_share_command(repository, name)}`"

    def _merge_local_rules(self, repository: str, name: str) -> EnvironmentRules:
        rules = self.local.environments.get(name, repository)
        if rules is None:
            raise NotFound(
                f"this machine stores no rules for the environment {validate_environment(name)} with that repository",
                "see: coterie environment list",
            )
        if not self.node.local.may("admin"):
            return rules
        record = self.find_rules(repository, name)
        combined = combine_rules(name, read_rules(record), rules) if record else rules
        self._require_repeated(self._get_scope(repository), validate_environment(name), rules)
        return combined

    def _require_repeated(self, scope: str, name: str, rules: EnvironmentRules) -> None:
        """Raise UserError if the shared rules of a narrower scope would replace the local `rules` with weaker ones."""
        for record in self._list_records("environment"):
            is_narrower = record.repository_id != scope and self._coverage.contains(scope, record.repository_id)
            if record.environment != name or not is_narrower:
                continue
            repository = self._get_repository_name(record)
            if self.local.environments.get(name, repository) is None and not repeats_rules(read_rules(record), rules):
                raise UserError(
                    f"the shared rules of the environment {name} in {repository} would replace the local rules for "
                    f"{scope or 'all repositories'}, but allow more",
                    f"{SET_ALL_RULES_HINT}, with --repository {shlex.quote(repository)}",
                )

    def _create_rules_record(self, repository: str, name: str, rules: EnvironmentRules) -> SharedRecord:
        if not self.node.local.may("admin") and self.should_share_rules(repository, name):
            raise NotAllowed("only an admin can change shared environment rules", ASK_ADMIN_HINT)
        record = self._create_record("environment", repository, validate_rules(name, rules), "")
        record = replace(record, content=encode_rules(rules))
        others = [item for item in self._list_records("environment") if item.id != record.id]
        # Rules that are unshared already must not stand in the way of sharing others.
        excused = [*self.list_unshared_rules(), (record.repository_name, record.environment)]
        self._require_shared_rules(self._list_records("secret"), [*others, record], excused)
        return record

    async def _set_rules(self, repository: str, name: str, rules: EnvironmentRules) -> EnvironmentView:
        record = self._create_rules_record(repository, name, rules)
        await self._write(record)
        local = self.local.environments
        if self._may_be_local(record) and local.get(record.environment, record.repository_name) is not None:
            local.remove(record.environment, record.repository_name)
        for recorded in self.node.coterie.repositories:
            await self.release_environments(recorded.id)
        return self._build_environment_view(record)

    async def release_environments(self, repository_id: str) -> None:
        """Let the jobs of the held environments start that now have shared rules.

        If the forge is known to have rules for one, only rules for this very repository replace them. The note follows
        the rules, so a machine that sees it also enforces those.
        """
        topic = build_topic(repository_id, HOLDS)
        holds = read_notes(self.node, topic)
        if HELD not in holds.values():
            return
        released = {
            rules.environment: RELEASED
            for rules in self.store.iter_applicable(repository_id)
            if rules.kind == "environment" and is_held(repository_id, rules.environment, self.node.coterie.get_notes)
            if rules.repository_id == repository_id or rules.environment not in holds
        }
        await update_notes(self.node, topic, released)

    async def remove(self, kind: SharedKind, repository: str, environment: str, name: str = "") -> None:
        """Delete a shared value. `name` is empty for the rules of an environment."""
        record = self._find_removable(kind, repository, environment, name)
        if record is None:
            raise NotFound(f"no shared {kind} {name or environment} with that scope", f"see: coterie {kind} list")
        self._require_admin(kind)
        if kind == "environment":
            guarded = [item for item in self._list_records("secret") if item.environment == record.environment]
            self._require_shared_rules(guarded, [item for item in self._list_records(kind) if item != record])
        async with self._lock:
            await self.store.records.delete(record.id, self.node.write_notes)

    async def _write(self, record: SharedRecord) -> None:
        async with self._lock:
            records = self.store.records.read_all()
            if record.id not in records and len(records) >= RECORDS_MAX:
                raise BadValue(
                    f"the limit of {RECORDS_MAX} shared values has been reached", f"see: coterie {record.kind} list"
                )
            await self.store.records.write(record, self.node.write_notes)
            for orphan in self._list_orphans(record.kind, record.repository_name, record.environment, record.name):
                if orphan.id != record.id:
                    await self.store.records.delete(orphan.id, self.node.write_notes)

    def _may_be_local(self, record: SharedRecord) -> bool:
        """Return whether local values can have a record's scope. Those of a watched directory use its path instead."""
        repository = self.node.coterie.repositories.get(record.repository_id)
        return repository is None or repository.mode != "watched"

    def _create_record(self, kind: SharedKind, repository: str, environment: str, name: str) -> SharedRecord:
        self._require_admin(kind)
        record = SharedRecord(kind, "", environment, name, updated_ms=self.wall_ms())
        if repository == ALL_REPOSITORIES:
            return record
        if is_pattern_scope(scope := self._get_scope(repository)):
            return self._check_pattern(replace(record, repository_id=scope, repository_name=scope))
        recorded = self._find_repository(repository)
        if recorded is None:
            raise NotFound(
                f"cannot share values for {normalize_repository_name(repository)}: the repository has not been added",
                "pass a name from `coterie repository list` instead of a clone's directory, add the repository with "
                "`coterie repository add`, or omit --repository to share with all repositories",
            )
        return replace(record, repository_id=recorded.id, repository_name=recorded.bound_name)

    def _check_pattern(self, record: SharedRecord) -> SharedRecord:
        """Raise UserError if a pattern is invalid."""
        if not re.fullmatch(f"[!-~]{{1,{PATTERN_CHARS_MAX}}}", record.pattern):
            hint = f"use at most {PATTERN_CHARS_MAX} ASCII characters, without spaces"
            raise BadValue(f"invalid pattern {record.pattern[:80]!r}", hint)
        return record

    def _require_admin(self, kind: SharedKind) -> None:
        if not self.node.local.may("admin"):
            subject = "environment rules" if kind == "environment" else f"{kind}s"
            raise NotAllowed(
                f"only an admin can change shared {subject}",
                "add --local to affect only runs that this machine starts, or run the command on an admin's machine; "
                + LOST_ADMIN_HINT,
            )

    def should_share_rules(self, repository: str, name: str) -> bool:
        """Return whether new rules are shared by default, because they apply to shared secrets.

        A member that is not an admin may add local rules to shared ones, which restrict only its own runs.
        """
        shared, scope = self._list_records("secret"), self._get_scope(repository)
        rules = () if self.node.local.may("admin") else self._list_records("environment")
        return any(self._coverage.is_unguarded(secret, validate_environment(name), scope, rules) for secret in shared)

    def require_local_rules_allowed(self, repository: str, name: str, local: EnvironmentView | None = None) -> None:
        """Raise UserError if the `local` rules would seem to protect a shared secret that has no such shared rules."""
        name, scope = validate_environment(name), self._get_scope(repository)
        rules, required = self._list_records("environment"), self._select_required(local)
        shared = self._list_records("secret")
        for secret in shared:
            if self._coverage.is_unguarded(secret, name, scope, rules, required):
                raise UserError(
                    f"the secret {secret.name} of the environment {name} is shared, so local rules would not protect "
                    "it on other machines",
                    SET_ALL_RULES_HINT if self.node.local.may("admin") else ASK_ADMIN_HINT,
                )
        directory = normalize_repository_name(repository) if repository else ""
        if local is not None and (origin := self._find_unguarded_origin(directory, name, local, shared, rules)):
            raise self._build_origin_error(directory, name, origin, is_stored=False)

    def _find_unguarded_origin(
        self,
        directory: str,
        name: str,
        local: LocalRules,
        shared: Sequence[SharedRecord],
        rules: Sequence[SharedRecord],
    ) -> Repository | None:
        """Return a repository whose runs would get a shared secret that the rules for another name seem to protect."""
        repositories, me = self.node.coterie.repositories, self.node.me

        def is_exposed(repository: Repository, is_origin: bool) -> bool:
            required = self._select_required(local) if is_origin else None
            return any(self._coverage.is_unguarded(secret, name, repository.id, rules, required) for secret in shared)

        removed = list(self._iter_removed(shared))
        for item in (*(item for item in repositories if not item.is_shared), *removed):
            is_named = is_known_as(item, directory, me) or directory in self.get_watched_names(item.id)
            if is_named and is_exposed(item, True):
                return item
        if not directory.startswith("/") or not (local.branches or local.tags or local.approvers):
            return None
        if repositories.find((directory,), me):  # it has pushes of its own, which the rules restrict
            return None
        return find_exposed_origin(directory, (*repositories, *removed), is_exposed)

    def _iter_removed(self, shared: Sequence[SharedRecord]) -> Iterator[Repository]:
        """Yield the removed repositories that would get their secrets back if they were added again."""
        repositories = self.node.coterie.repositories
        for id_ in sorted({secret.repository_id for secret in shared} - {""}):
            item = None if repositories.get(id_) else repositories.get_last_known(id_)
            if item and not (item.is_shared and repositories.find((item.bound_name,), self.node.me)):
                yield item

    def _build_origin_error(self, scope: str, name: str, origin: Repository, *, is_stored: bool) -> UserError:
        is_removed = self.node.coterie.repositories.get(origin.id) is None
        return build_clone_error(scope, name, origin, is_stored=is_stored, is_removed=is_removed)

    def list_unshared_rules(self) -> list[tuple[str, str]]:
        """Return the repository and name of the local rules whose secrets are shared without such rules."""
        return self._find_unshared_rules(self._list_records("secret"), self._list_records("environment"))

    def _find_unshared_rules(
        self, shared: Sequence[SharedRecord], rules: Sequence[SharedRecord]
    ) -> list[tuple[str, str]]:
        find, me = self.node.coterie.repositories.find, self.node.me
        found: list[tuple[str, str]] = []
        for repository, name, local in self.local.environments.list():
            recorded = find((repository,), me) if repository else None
            scope = recorded.id if recorded else repository
            is_unguarded = any(
                self._coverage.is_unguarded(item, name, scope, rules, self._select_required(local)) for item in shared
            )
            if is_unguarded or self._find_unguarded_origin(repository, name, local, shared, rules):
                found.append((repository, name))
        return found

    def _select_required(self, local: LocalRules | None) -> LocalRules | None:
        """Return the rules that the shared ones must repeat. Only an admin can share theirs, so any do for others."""
        return local if self.node.local.may("admin") else None

    def _require_shared_rules(
        self, shared: Sequence[SharedRecord], rules: Sequence[SharedRecord], excused: Container[tuple[str, str]] = ()
    ) -> None:
        """Raise UserError if these shared records would leave a secret with rules that only this machine has."""
        for repository, name in (item for item in self._find_unshared_rules(shared, rules) if item not in excused):
            local = self.local.environments.get(name, repository)
            if local and (origin := self._find_unguarded_origin(repository, name, local, shared, rules)):
                raise self._build_origin_error(repository, name, origin, is_stored=True)
            raise UserError(
                f"the rules of the environment {name} are stored only on this machine, so they would not protect its "
                "shared secrets on other machines",
                f"share them first, or remove them: {_format_share_command(repository, name)}",
            )

    def _get_scope(self, repository: str) -> str:
        """Return the `repository_id` of a scope's records, or the name of a repository that cannot have any."""
        recorded = self._find_repository(repository)
        return recorded.id if recorded else repository and normalize_repository_name(repository)

    def _find_repository(self, text: str) -> Repository | None:
        if text == ALL_REPOSITORIES:
            return None
        repositories = self.node.coterie.repositories
        matches = (item for item in repositories if text in (item.id, item.name, item.bound_name))
        exact = min(matches, key=lambda item: (item.mode != "added", item.state), default=None)
        return exact or repositories.find((normalize_repository_name(text),), self.node.me)

    def _find_record(self, kind: SharedKind, repository: str, environment: str, name: str) -> SharedRecord | None:
        """Return the record that the runs of `repository` select, which goes by its ID."""
        candidates = self._list_candidates(kind, environment, name)
        scope = self._get_scope(repository) if candidates else None
        return next((record for record in candidates if record.repository_id == scope), None)

    def _find_removable(self, kind: SharedKind, repository: str, environment: str, name: str) -> SharedRecord | None:
        orphans = self._list_orphans(kind, repository, environment, name)
        try:
            current = self._find_record(kind, repository, environment, name)
            if (
                repository != ALL_REPOSITORIES
                and not (current or orphans)
                and self._list_candidates(kind, environment, name)
            ):
                orphans = self._list_orphans(kind, normalize_repository_name(repository), environment, name)
        except BadValue:  # the name of a directory that was watched is valid only while it is recorded
            if not orphans:
                raise
            current = None
        return current or next(iter(orphans), None)

    def _list_orphans(self, kind: SharedKind, repository_name: str, environment: str, name: str) -> list[SharedRecord]:
        orphans = filter(self.store.namesakes.is_orphaned, self._list_candidates(kind, environment, name))
        return [record for record in orphans if self._get_repository_name(record) == repository_name]

    def _list_candidates(self, kind: SharedKind, environment: str, name: str) -> list[SharedRecord]:
        scope = validate_environment(environment), validate_name(name) if name else ""
        return [record for record in self._list_records(kind) if (record.environment, record.name) == scope]

    def _list_records(self, kind: SharedKind) -> list[SharedRecord]:
        records = (record for record in self.store.records.read_all().values() if record.kind == kind)
        return sorted(records, key=lambda record: (record.repository_name, record.environment, record.name))

    def _get_repository_name(self, record: SharedRecord) -> str:
        return self.store.namesakes.get_repository_name(record)

    def _get_local_store(self, kind: ValueKind) -> ValueStore:
        return self.local.secrets if kind == "secret" else self.local.variables

    def _build_value_view(self, record: SharedRecord) -> ValueView:
        visible_value = record.content if record.kind == "variable" else None
        updated_at, repository = format_rfc3339(record.updated_ms), self._get_repository_name(record)
        view = ValueView(record.name, record.environment, updated_at, visible_value, repository)
        view = replace(view, is_pattern=bool(record.pattern), includes_public=record.includes_public)
        return replace(view, is_shared=True, is_orphaned=self.store.namesakes.is_orphaned(record))

    def _build_environment_view(self, record: SharedRecord) -> EnvironmentView:
        scope, rules = (self._get_repository_name(record), record.environment), read_rules(record)
        view = build_environment_view(*scope, rules, is_shared=True, is_pattern=bool(record.pattern))
        return replace(view, is_orphaned=self.store.namesakes.is_orphaned(record))


def _format_share_command(repository: str, name: str) -> str:
    """Return the command that shares the local rules of an environment."""
    return shlex.join(("coterie", "environment", "share", name, *(("--repository", repository) if repository else ())))


def _is_encodable(text: str) -> bool:
    try:
        text.encode()
    except UnicodeEncodeError:
        return False
    return True
