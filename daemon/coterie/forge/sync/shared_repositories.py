"""The repositories of `coterie repository add --shared`, and their credentials.

Only admins write these records, so they can direct a server to a host, unlike a repository's ordinary record. Each
credential is encrypted together with the URL of its host, and is used for no other.
"""

import json
import secrets
import shlex
from collections.abc import Callable, Collection
from dataclasses import asdict, dataclass, field, replace
from typing import Final, cast

import structlog

from coterie.cluster.members.views import CredentialView
from coterie.cluster.secrets.given_values import SERVERS, GivenValues
from coterie.cluster.secrets.record_notes import RecordNotes
from coterie.forge.credentials.app_key import AppKey
from coterie.forge.credentials.app_key_sharing import decode_app_key, encode_app_key
from coterie.forge.sync.added_list import AddedEntry
from coterie.forge.sync.patterns import Pattern, read_patterns
from coterie.formats.humanize import format_names
from coterie.system.wall_clock import unix_ms
from coterie_protocols.clock.provenance import HostType
from coterie_protocols.dialects import DIALECTS
from coterie_protocols.errors import BadMessage, UserError
from coterie_protocols.fields import Fields
from coterie_protocols.replica.queries.interface import ReplicaQueries
from coterie_protocols.scheduling.notes import SERVERS_SCOPE, SHARED_TOPIC_PREFIX
from coterie_protocols.workflow.secrets.shared_values import SharedRecord

_REPOSITORY: Final = "repository"
_APP: Final = "app"
_TOKEN_PREFIX: Final = "token "

log = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True)
class SharedEntry(AddedEntry):
    """Access through a shared credential: `token`, or else the App. This machine's own tokens never stand in."""


@dataclass(frozen=True, slots=True)
class Share:
    """Where a shared repository is, and the names of its credentials. `app` is the App's ID, if it uses the App."""

    host_type: str
    location: str
    host_id: str
    giver: str
    token: str
    app: str

    @property
    def credentials(self) -> set[str]:
        return {self.token, _APP if self.app else ""} - {""}


@dataclass(slots=True)
class SharedRepositories:
    """The state as of the last `refresh`.

    `on_change` is called when the credentials that this machine uses change, with the IDs that this may affect.
    """

    values: GivenValues
    on_change: Callable[[Collection[str]], None] = lambda _: None
    shares: dict[str, Share] = field(default_factory=dict[str, Share])
    """All shared repositories and patterns, by ID."""
    patterns: dict[str, Pattern] = field(default_factory=dict[str, Pattern])
    """All patterns, shared or not, by ID."""
    entries: dict[str, SharedEntry] = field(default_factory=dict[str, SharedEntry])
    """Those that this machine may and can access."""
    app: AppKey | None = None
    _plaintexts: dict[str, str] = field(default_factory=dict[str, str], repr=False)
    """The credentials in use, by digest."""

    def refresh(self) -> None:
        """Read the records. A machine uses a credential while it is a server, or the admin that gave it."""
        node, records = self.values.node, self.values.records.read_all().values()
        parsed = ((record.repository_id, _parse_share(record)) for record in records if record.name == _REPOSITORY)
        self.shares = {id_: share for id_, share in parsed if share is not None}
        self.patterns = read_patterns(records)
        is_server, is_admin = node.me in self.values.list_audience(SERVERS), node.local.may("admin")
        usable = {id_: item for id_, item in self.shares.items() if is_server or (is_admin and item.giver == node.me)}
        needed = {name for share in usable.values() for name in share.credentials}
        texts: dict[str, str] = {}
        plaintexts: dict[str, str] = {}
        for record in records:
            if record.name in needed and (text := self._plaintexts.get(record.digest) or self.values.read(record)):
                texts[record.name] = plaintexts[record.digest] = text
        has_new_credentials, self._plaintexts = plaintexts != self._plaintexts, plaintexts
        if has_new_credentials:
            self.app = _parse_app(texts.get(_APP, ""))
        entries: dict[str, SharedEntry] = {}
        for id_, share in usable.items():
            location, _, token = texts.get(share.token, "").partition("\n")
            if share.credentials <= texts.keys() and (not share.token or location == share.location):
                entries[id_] = SharedEntry(id_, cast(HostType, share.host_type), share.location, share.host_id, token)
        previous, self.entries = self.entries, entries
        if has_new_credentials or entries != previous:
            self.on_change([id_ for id_, entry in entries.items() if has_new_credentials or entry != previous.get(id_)])

    def list_sharing_token(self, repository_id: str) -> list[str]:
        """Return the other repositories that have the same shared token."""
        token = share.token if (share := self.shares.get(repository_id)) else ""
        return [id_ for id_, other in self.shares.items() if token and other.token == token and id_ != repository_id]

    def require_compatible(self, repository_id: str, app: AppKey) -> None:
        """Raise UserError if other repositories need another App, because a machine can use only one."""
        for id_, share in self.shares.items():
            if id_ != repository_id and share.app and (share.app, share.location) != (app.id, app.server_url):
                raise UserError(
                    f"the servers use the GitHub App {share.app} of {share.location}, and can use only one",
                    "install that App on the repository, and run the command on a server without an App of its own",
                )

    async def share(self, entry: AddedEntry, app: AppKey | None, others: Collection[str] = (), name: str = "") -> None:
        """Give the repository `name` to the servers. The shared repositories in `others` get its token too."""
        me = self.values.node.me
        token = await self._store_token(entry, name or entry.location) if entry.token else ""
        if app is not None and (self.app is None or encode_app_key(app) != encode_app_key(self.app)):
            await self.values.put(_build_credential(_APP), encode_app_key(app))
        shares = {id_: replace(self.shares[id_], token=token, giver=me) for id_ in others if id_ in self.shares}
        # This one comes last, so that repeating an interrupted command still finds the others.
        shares[entry.id] = Share(entry.host_type, entry.location, entry.host_id, me, token, app.id if app else "")
        previous = self._list_credentials()
        for id_, share in shares.items():
            if share != self.shares.get(id_):
                await self.values.put(_build_share(id_), json.dumps(asdict(share)))
        await self._delete_unused(previous)

    async def _store_token(self, entry: AddedEntry, purpose: str) -> str:
        """Return the name of a token's record, which all repositories with that token have in common."""
        text = f"{entry.location}\n{entry.token}"
        for record in self.values.list_secrets():
            if record.name.startswith(_TOKEN_PREFIX) and self.values.read(record) == text:
                return record.name
        name = _TOKEN_PREFIX + secrets.token_hex(8)
        await self.values.put(replace(_build_credential(name), repository_name=purpose), text)
        return name

    async def withdraw(self, repository_id: str) -> None:
        previous = self._list_credentials()
        await self.values.delete(_build_share(repository_id))
        await self._delete_unused(previous)

    def _list_credentials(self) -> set[str]:
        return {name for share in self.shares.values() for name in share.credentials}

    async def _delete_unused(self, names: set[str]) -> None:
        """Other unused credentials stay, because another admin may be about to use them."""
        self.refresh()
        for name in sorted(names - self._list_credentials()):
            await self.values.delete(_build_credential(name))

    def describe(self, record: SharedRecord) -> CredentialView | None:
        """Return how to replace or revoke a credential, or None if the record is not one."""
        repositories = {item.id: item for item in self.values.node.coterie.repositories}
        repositories |= {id_: pattern.as_repository() for id_, pattern in self.patterns.items()}
        users = [
            (share, repository)
            for id_, share in sorted(self.shares.items(), key=lambda item: (item[0] not in self.patterns, item[0]))
            if record.name in share.credentials and (repository := repositories.get(id_))
        ]
        if not users:
            return _describe_unused(record)
        share, repository = users[0]
        command = format_share_command(f"{share.location}/{repository.full_name}")
        if record.name == _APP:
            fix = f"put a new key in the file that `github.app_key` names, restart that daemon, and run: {command}"
            return CredentialView(f"the key of the GitHub App {share.app}", fix)
        names = format_names(sorted(repository.name for _, repository in users))
        return CredentialView(f"the token for {names}", f"{command} --with-token")


def _describe_unused(record: SharedRecord) -> CredentialView | None:
    fix = "it is no longer in use; revoke it on the forge, unless you already have"
    if record.name == _APP:
        return CredentialView("an earlier key of a GitHub App", fix)
    if record.name.startswith(_TOKEN_PREFIX):
        return CredentialView(f"an earlier token for {record.repository_name or 'a forge'}", fix)
    return None


def is_shared(replica: ReplicaQueries, repository_id: str) -> bool:
    return RecordNotes(replica, SHARED_TOPIC_PREFIX + SERVERS_SCOPE).has(_build_share(repository_id).id)


def format_share_command(url: str) -> str:
    return shlex.join(("coterie", "repository", "add", url, "--shared"))


def _build_share(repository_id: str) -> SharedRecord:
    return SharedRecord("variable", repository_id, "", _REPOSITORY)


def _build_credential(name: str) -> SharedRecord:
    return SharedRecord("secret", "", SERVERS, name)


def _parse_share(record: SharedRecord) -> Share | None:
    """Return None for a record that this release cannot use, such as one for an unknown kind of forge."""
    try:
        fields = Fields(json.loads(record.content), "shared repository")
        texts = map(fields.text, ("location", "host_id", "giver", "token", "app"))
        share = Share(fields.choice("host_type", frozenset(DIALECTS)), *texts)
    except (ValueError, RecursionError, BadMessage):
        return None
    return share if share.credentials else None


def _parse_app(text: str) -> AppKey | None:
    try:
        return decode_app_key(text, unix_ms) if text else None
    except UserError as error:
        log.warning("the shared GitHub App is not used", reason=error.message)
        return None
