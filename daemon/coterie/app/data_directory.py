"""The daemon's data directory: the membership record, and the lock that allows only one daemon at a time.

The membership record, `founding.cbor`, holds the first events of the clock and the addresses of members. A peer that
has an invitation but has not yet reached a member has only one event, its own join event.
"""

import fcntl
import os
import stat
from collections.abc import Generator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from coterie.system.disk import (
    LOST_IDENTITY_HINT,
    make_private_dir,
    require_known_format,
    translate_disk_errors,
    write_file_durably,
)
from coterie.system.locations import IDENTITY_FILE as IDENTITY_FILE
from coterie.system.locations import MEMBERSHIP_FILE as MEMBERSHIP_FILE
from coterie.system.locations import get_user_data_dir
from coterie_protocols.clock.event import Event, decode_event_untrusted
from coterie_protocols.clock.genesis_and_join import TOKEN_EVENTS_MAX
from coterie_protocols.clock.ops import Genesis, Join, Role
from coterie_protocols.encoding import Cid, Value, decode_value_untrusted, encode
from coterie_protocols.errors import BadMessage, UserError
from coterie_protocols.fields import Fields
from coterie_protocols.identity import PeerId, SigningKey, decode_peer_id_untrusted
from coterie_protocols.membership.authority import extract_authority_ops, resolve_authority
from coterie_protocols.membership.invitation import NEVER_EXPIRES_MS
from coterie_protocols.sync.messages import GROUP_KEY_BYTES

STORE_FILE: Final = "coterie.db"
SNAPSHOT_FILE: Final = "state.snapshot"
QUOTAS_FILE: Final = "room.db"
MEMBERSHIP_BYTES_MAX: Final = 256 * 1024
_FORMAT: Final = "coterie.founding/1"
"""The format that is assumed for a file without a `format` key. Any later format must include that key."""


@dataclass(frozen=True, slots=True)
class MembershipRecord:
    """The coterie that a data directory belongs to, and this peer's place in it."""

    peer: PeerId
    coterie: Cid
    coterie_name: str
    roles: tuple[Role, ...]
    name: str
    labels: tuple[str, ...]
    slots: int | None
    events: tuple[Event, ...]
    contacts: dict[PeerId, tuple[str, ...]]
    group_secret: bytes = b""
    """The group key secret from the invitation. It is stored only until this peer is admitted."""

    @property
    def is_temporary(self) -> bool:
        entry_op = self.events[-1].ops[0]
        return isinstance(entry_op, Join) and entry_op.certificate.is_temporary

    @property
    def is_invited_server(self) -> bool:
        entry_op = self.events[-1].ops[0]
        return isinstance(entry_op, Join) and entry_op.certificate.is_for_server

    @property
    def is_admitted(self) -> bool:
        """Whether the record has the genesis event. If not, a member must still send the join event's ancestors."""
        return self.events[0].header.coterie is None

    @property
    def offered_labels(self) -> tuple[str, ...]:
        """The labels that this peer joined with, and those of its invitation."""
        entry_op = self.events[-1].ops[0]
        return (*self.labels, *(entry_op.certificate.offered_labels if isinstance(entry_op, Join) else ()))

    @property
    def used_recovery_key(self) -> bool:
        """Whether this peer joined with an invitation that never expires."""
        entry_op = self.events[-1].ops[0]
        return isinstance(entry_op, Join) and entry_op.certificate.expires_ms == NEVER_EXPIRES_MS


def read_membership(data_dir: Path, key: SigningKey) -> MembershipRecord:
    """Read the membership record. Raise UserError if it is missing, unreadable or corrupt."""
    path = data_dir / MEMBERSHIP_FILE
    try:
        data = path.read_bytes()
    except FileNotFoundError:
        raise build_no_coterie_error(data_dir) from None
    except OSError as error:
        raise UserError(
            f"cannot read {path}: {error.strerror}", "make the daemon's user the owner of data_dir"
        ) from None
    try:
        fields = Fields(decode_value_untrusted(data, MEMBERSHIP_BYTES_MAX), "founding")
        require_known_format(path, fields.raw("format"), _FORMAT)
        return _parse_membership(fields, key)
    except BadMessage as error:
        # A key must have only one history.
        raise UserError(f"{path} is corrupt: {error}", LOST_IDENTITY_HINT) from None


def has_run_before(data_dir: Path) -> bool:
    """Return whether a daemon has stored events with the current key. It creates these files only afterwards."""
    return any((data_dir / name).exists() for name in (QUOTAS_FILE, SNAPSHOT_FILE))


def build_no_coterie_error(data_dir: Path) -> UserError:
    """Return the error for a data directory without a membership record."""
    if (data_dir / STORE_FILE).exists():
        return UserError(f"{data_dir / MEMBERSHIP_FILE} is missing, although the daemon has run", LOST_IDENTITY_HINT)
    return UserError(f"{data_dir} does not belong to a coterie", "run `coterie init` or `coterie join TOKEN` first")


def _parse_membership(fields: Fields, key: SigningKey) -> MembershipRecord:
    events = fields.items("events", TOKEN_EVENTS_MAX + 1, _parse_event)
    contacts = fields.mapping("contacts", 16, _parse_addresses)
    peers = {decode_peer_id_untrusted(peer): addresses for peer, addresses in contacts.items()}
    slots = None if fields.raw("slots") is None else fields.integer("slots", 0, 10_000)
    coterie_name = fields.text("coterie_name", 64) if fields.has("coterie_name") else ""
    membership = build_membership(
        events, key, fields.text("name"), fields.strings("labels", 64), slots, peers, coterie_name
    )
    return (
        replace(membership, group_secret=fields.hex("group_key", GROUP_KEY_BYTES))
        if fields.has("group_key")
        else membership
    )


def _parse_event(value: object) -> Event:
    if not isinstance(value, bytes):
        raise BadMessage("not an event")
    return decode_event_untrusted(value)


def _parse_addresses(value: object) -> tuple[str, ...]:
    return Fields({"texts": value}, "contacts").strings("texts", 16)


def build_membership(
    events: tuple[Event, ...],
    key: SigningKey,
    name: str,
    labels: tuple[str, ...],
    slots: int | None,
    contacts: dict[PeerId, tuple[str, ...]],
    coterie_name: str = "",
) -> MembershipRecord:
    """Build the membership record for `key` from its events. Raise BadMessage if they do not admit that key.

    `coterie_name` comes from the invitation. The name in the genesis event takes precedence.
    """
    first_op = events[0].ops[0] if events and events[0].ops else None
    coterie = events[0].header.coterie if events else None
    if isinstance(first_op, Genesis):
        members = resolve_authority(op for event in events for op in extract_authority_ops(event)).members
        roles = members[key.peer_id].roles if key.peer_id in members else None
        coterie, coterie_name = events[0].cid, first_op.name
    else:
        is_own_event = isinstance(first_op, Join) and events[0].header.author == key.peer_id
        roles = frozenset(first_op.certificate.roles) if isinstance(first_op, Join) and is_own_event else None
    if coterie is None or roles is None:
        raise BadMessage(f"it does not match the key in {IDENTITY_FILE}")
    return MembershipRecord(
        key.peer_id, coterie, coterie_name, tuple(sorted(roles)), name, labels, slots, events, contacts
    )


def write_membership(data_dir: Path, membership: MembershipRecord) -> None:
    """Write the membership record durably, replacing any existing one."""
    value: dict[str, Value] = {
        "events": [event.data for event in membership.events],
        "name": membership.name,
        "labels": list(membership.labels),
        "slots": membership.slots,
        "contacts": {peer: list(addresses) for peer, addresses in membership.contacts.items()},
        **({} if membership.is_admitted else {"coterie_name": membership.coterie_name}),
        **({"group_key": membership.group_secret.hex()} if membership.group_secret else {}),
    }
    write_file_durably(data_dir / MEMBERSHIP_FILE, encode(value), mode=0o600)


def restrict_data_dir(data_dir: Path) -> None:
    """Make an existing directory private if every user has access to it. Raise DiskFailed on failure.

    Only the default directory or an empty one is changed, because any other may have files that are meant to be shared.
    """
    if not os.path.isdir(data_dir):
        return
    with translate_disk_errors(data_dir):
        status = data_dir.stat()
        if status.st_uid != os.geteuid() or not status.st_mode & stat.S_IRWXO or status.st_mode & stat.S_ISVTX:
            return
        if data_dir.resolve() == get_user_data_dir().resolve() or not os.listdir(data_dir):
            data_dir.chmod(0o700)


def make_data_dir(data_dir: Path) -> None:
    """Create the directory if necessary, and make Git ignore it. Raise UserError if it cannot be created."""
    make_private_dir(data_dir, with_public_parents=True)  # root may give the directory to another account
    ignore_file = data_dir / ".gitignore"
    # At the top of a work tree, the file would also hide the user's own files.
    if os.path.lexists(ignore_file) or os.path.lexists(data_dir / ".git"):
        return
    with suppress(UserError):  # a full disk must not stop `disk free`, and source trees do not rely on this file
        write_file_durably(ignore_file, b"# This directory contains a machine's private key.\n*\n", mode=0o600)


@contextmanager
def instance_lock(data_dir: Path) -> Generator[None]:
    """Lock the data directory until the context exits or the process dies. Raise UserError if it is already locked."""
    make_data_dir(data_dir)
    path = data_dir / "lock"
    with translate_disk_errors(path):
        file = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        _acquire_lock(file, data_dir)
        with translate_disk_errors(path):
            os.ftruncate(file, 0)
            os.pwrite(file, f"{os.getpid()}\n".encode(), 0)
        yield
    finally:
        os.close(file)


def _acquire_lock(file: int, data_dir: Path) -> None:
    try:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        owner = os.pread(file, 32, 0).decode(errors="replace").strip()
        raise UserError(
            f"another daemon is using {data_dir}" + (f" (pid {owner})" if owner else ""),
            "inspect it with `coterie status`, stop it with `coterie down`, or use another --data-dir",
        ) from None
