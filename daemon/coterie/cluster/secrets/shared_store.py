"""Reads the shared secrets, variables and environment rules, and re-encrypts the secrets when their readers change.

Only admins write records. Any member that can decrypt a secret may write a re-encrypted copy, so a new member receives
the secrets while no admin is online. A copy never replaces the record, and so cannot undo a concurrent rotation.
"""

import secrets
import shlex
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Final, TypeVar

import structlog
import trio

from coterie.cluster.secrets.namesakes import Namesakes
from coterie.cluster.secrets.reader_history import list_recipients
from coterie.cluster.secrets.record_notes import RecordNotes
from coterie.node.interface import Node
from coterie_protocols.clock.provenance import Provenance
from coterie_protocols.errors import BadMessage, NotARecipient, UserError
from coterie_protocols.identity import PeerId, SigningKey
from coterie_protocols.policy import Policy, may_run_repository
from coterie_protocols.replica.queries.interface import ReplicaQueries
from coterie_protocols.scheduling.notes import RESEALED_TOPIC_PREFIX, SHARED_TOPIC_PREFIX
from coterie_protocols.workflow.run_metadata import RunMetadata
from coterie_protocols.workflow.secrets.sealed_secrets import RANDOM_BYTES
from coterie_protocols.workflow.secrets.secret_usage import ALL, SecretUsage
from coterie_protocols.workflow.secrets.shared_values import (
    SharedRecord,
    SharedSelection,
    open_secret_untrusted,
    reseal_secret,
    select_records,
)
from coterie_protocols.workflow.secrets.value_scopes import rank_scope, selects_repository

TAKEOVER_S: Final = 2.0
"""A member re-encrypts only if nobody has for this long, times the number of online members that should go first."""
CHECK_INTERVAL_S_MIN: Final = 0.5
CHECK_INTERVAL_S_MAX: Final = 5.0
"""A change of policy does not always notify watchers."""
RETRY_S: Final = 30.0

T = TypeVar("T")
log = structlog.get_logger(__name__)


class SharedStore:
    """The shared records in a replica. `key` is the local peer's signing key, and `scope` prefixes the topics."""

    def __init__(self, replica: ReplicaQueries, key: SigningKey, scope: str = "") -> None:
        self._replica = replica
        self._key = key
        self.records = RecordNotes(replica, SHARED_TOPIC_PREFIX + scope)
        self._copies = RecordNotes(replica, RESEALED_TOPIC_PREFIX + scope)

    @property
    def namesakes(self) -> Namesakes:
        return Namesakes(self._replica.coterie.repositories)

    def select(self, used: SecretUsage, git: RunMetadata, provenance: Provenance | None) -> SharedSelection:
        """Return the records that apply to a run."""
        records, namesakes = self.records.read_all().values(), self.namesakes
        repository_id = provenance.repository_id if provenance else ""
        closed = {
            rules.environment: "; ".join(namesakes.explain_closure(rules, repository_id))
            for rules in namesakes.find_closing_rules(records, repository_id, git)
            if used.environments & {rules.environment, ALL}
        }
        names = used.environments | {item.environment for item in records if ALL in used.environments}
        for rules in self.find_unreadable_rules(repository_id, names):
            closed[rules.environment] = "; ".join(self.explain_unreadable(rules))
        return replace(select_records(self.iter_applicable(repository_id), used), closed=closed)

    def iter_applicable(self, repository_id: str) -> Iterator[SharedRecord]:
        """Yield the records of all scopes that include a repository. A removed repository keeps only its rules."""
        repositories, namesakes = self._replica.coterie.repositories, self.namesakes
        # Any submitter can claim the ID of a removed repository, whose environments are no longer protected by default.
        recorded, last_known = repositories.get(repository_id), repositories.get_last_known(repository_id)
        for item in self.records.read_all().values():
            is_rules = item.kind == "environment"
            if item.pattern:
                if item.selects(last_known if is_rules else recorded):
                    yield item
            elif item.repository_id in ("", repository_id) and (is_rules or not namesakes.is_orphaned(item)):
                yield item

    def find_unreadable_rules(self, repository_id: str, environments: Iterable[str]) -> Iterator[SharedRecord]:
        """Yield an empty record for each environment whose rules are invalid. They must not pass for absent ones."""
        if unreadable := self.records.list_unreadable():
            existing = unreadable.union(self.records.read_all())
            repository = self._replica.coterie.repositories.get_last_known(repository_id)
            patterns = (item for item in self.records.list_rule_patterns() if selects_repository(item, repository))
            scopes = sorted((repository_id, *patterns, ""), key=rank_scope, reverse=True)
            for name in sorted(environments):
                candidates = (SharedRecord("environment", scope, name, "") for scope in scopes)
                effective = next((rules for rules in candidates if rules.id in existing), None)
                if effective is not None and effective.id in unreadable:
                    yield effective

    def explain_unreadable(self, rules: SharedRecord) -> tuple[str, str]:
        """Return why the environment of unreadable rules is closed, and what an admin can do."""
        command = ["coterie", "environment", "set", rules.environment, "--shared"]
        if repository := self._replica.coterie.repositories.get_last_known(rules.repository_id):
            command += "--repository", repository.name if repository.is_shared else repository.id
        elif rules.pattern:
            command += "--repository", rules.pattern
        problem = f"the environment {rules.environment} is closed, because its shared rules are unreadable"
        return problem, f"an admin can run `{shlex.join(command)}` with its rules"

    def list_readers(self, record: SharedRecord, *, is_new_value: bool = False) -> list[PeerId]:
        """Return the members for which a secret should be encrypted: admins, and those that may run its jobs.

        A member whose policy is unknown keeps the access that it has. For re-encryption, this applies to every offline
        member: members remember different policies for it, and would otherwise undo each other's copies forever.
        """
        members, policies = self._replica.members, self._get_policies(online_only=not is_new_value)
        stored, names = self.records.read_all().get(record.id), self._list_repository_names(record)
        recipients = self.get_recipients(stored) if stored else frozenset[str]()
        workers = (
            peer
            for peer in members.find_with_role("work")
            if not members.lacks_privilege(peer, "secrets")
            if (may_run_repository(policies[peer], names) if peer in policies else peer in recipients)
        )
        return sorted({*workers, *members.find_with_role("admin")})

    def _get_policies(self, *, online_only: bool) -> Mapping[PeerId, Policy]:
        """Return the policies of this machine and of the members that have announced theirs."""
        replica, members = self._replica, self._replica.members
        known = (peer for peer in members if peer == replica.me or members.get_status(peer).version is not None)
        return {peer: replica.capacity.get_policy(peer) for peer in known if not online_only or members.is_online(peer)}

    def _list_repository_names(self, record: SharedRecord) -> tuple[str, ...]:
        """Return the names under which policies see the runs of a secret's repository."""
        repositories = self._replica.coterie.repositories
        if record.pattern:
            return record.pattern, *(item.name.lower() for item in repositories if record.selects(item))
        repository = repositories.get(record.repository_id)
        if repository is None:
            return (record.repository_name,) if record.repository_id else ()
        is_directory = repository.host_type == "directory"
        return repository.name.lower(), *((repository.full_name.lower(),) if is_directory else ())

    def decrypt(self, record: SharedRecord) -> str | None:
        """Return the value of a secret, or None if it is not encrypted for this machine."""
        return self._apply_to_readable(record, lambda sealed: open_secret_untrusted(sealed, record.digest, self._key))

    def _apply_to_readable(self, record: SharedRecord, operation: Callable[[str], T]) -> T | None:
        for sealed in self._iter_ciphertexts(record):
            with suppress(NotARecipient, BadMessage):  # the other ciphertext may be readable
                return operation(sealed)
        return None

    def _iter_ciphertexts(self, record: SharedRecord) -> Iterator[str]:
        """Yield the ciphertexts of a secret, newest first."""
        copy = self._copies.read_all().get(record.id)
        if copy is not None and copy.digest == record.digest:
            yield copy.content
        yield record.content

    def get_recipients(self, record: SharedRecord) -> frozenset[str]:
        """Return the peers for which the newest ciphertext of a secret is encrypted."""
        return list_recipients(next(self._iter_ciphertexts(record)))

    def list_readable_by(self, member: PeerId) -> list[SharedRecord]:
        """Return the secrets of which any version was encrypted for a member. A deleted one has no `content`."""
        readable: dict[str, SharedRecord] = {}
        for notes in (self._copies, self.records):
            stored = (item for item in notes.read_all().values() if item.kind == "secret")
            readable |= {item.id: item for item in stored if member in list_recipients(item.content)}
            readable |= notes.readers.list_read_by(member)
        current = self.records.read_all()
        return [current.get(id_) or replace(record, content="") for id_, record in readable.items()]

    async def reseal_forever(self, node: Node) -> None:
        """Keep all secrets encrypted for exactly the current readers, until cancelled."""
        checked: object = None
        with node.changes.watch() as changes:
            while True:
                changes.pending.clear()
                state = self._get_reader_facts(), self.records.read_all(), self._copies.read_all()
                if state != checked and self._replica.coterie.repositories.is_poller(self._replica.me):
                    try:
                        await self._reseal_outdated(node)
                    except UserError as error:
                        log.warning("cannot re-encrypt the shared secrets", reason=error.message, retry_s=RETRY_S)
                        await trio.sleep(RETRY_S)
                        continue
                    checked = state
                await trio.sleep(CHECK_INTERVAL_S_MIN)
                with trio.move_on_after(CHECK_INTERVAL_S_MAX):
                    await changes.wait()

    def _get_reader_facts(self) -> object:
        """Return a value that changes whenever the readers of a secret may have changed."""
        members = self._replica.members
        roles = members.find_with_role("admin"), members.find_with_role("work")
        repositories = list(self._replica.coterie.repositories)
        return roles, self._get_policies(online_only=True), repositories, members.outdated

    async def _reseal_outdated(self, node: Node) -> None:
        if self._replica.members.outdated:
            return  # such a member may compute other readers, and each would then undo the other's copies
        me, is_poller = self._replica.me, self._replica.coterie.repositories.is_poller
        preceding = {peer for peer in self._replica.members.online if peer < me and is_poller(peer)}
        outdated = [record for record in self.records.read_all().values() if self._is_outdated(record)]
        ranks = [len(preceding & self.get_recipients(item)) for item in outdated if self.decrypt(item) is not None]
        if not ranks:
            return
        seen = self._copies.read_all()
        await trio.sleep(TAKEOVER_S * min(ranks))
        for record in self.records.read_all().values():
            if self._is_outdated(record) and (sealed := self._reseal(record)):
                if self._copies.read_all() != seen:
                    return  # another member is at work, and the caller checks again
                await self._copies.write(replace(record, content=sealed), node.write_notes)
                seen |= {id_: copy for id_, copy in self._copies.read_all().items() if id_ == record.id}
                log.info("re-encrypted a shared secret for its current readers", name=record.name)

    def _is_outdated(self, record: SharedRecord) -> bool:
        """Release 0.7.0 encrypts for every temporary member. A copy without those would only make it write another."""
        if record.kind != "secret":
            return False
        members = self._replica.members
        excluded = {peer for peer in members if members.lacks_privilege(peer, "secrets")}
        return self.get_recipients(record) - excluded != set(self.list_readers(record))

    def _reseal(self, record: SharedRecord) -> str | None:
        readers, random = self.list_readers(record), secrets.token_bytes(RANDOM_BYTES)
        return self._apply_to_readable(
            record, lambda sealed: reseal_secret(sealed, record.digest, self._key, readers, random)
        )
