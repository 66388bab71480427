"""Stores the values of `coterie config set --shared`, and applies those that are meant for this machine."""

import json
import shlex
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from itertools import groupby
from typing import Any, Final, Literal

import structlog
import trio

from coterie.cluster.members.views import CredentialView
from coterie.cluster.secrets.given_values import SERVERS, WORKERS, GivenValues
from coterie.settings.editing import list_interpretations
from coterie.settings.reloader import SettingsReloader
from coterie.settings.settings import redact_setting
from coterie.settings.settings_file import replace_key
from coterie.settings.shared_settings import get_value, is_set, list_shareable, validate_shared
from coterie.settings.suspicious_values import find_suspicious_values
from coterie_protocols.errors import NotFound, UserError
from coterie_protocols.workflow.secrets.shared_values import SharedRecord

VALUE_CHARS_MAX: Final = 32 * 1024
CHECK_INTERVAL_S_MIN: Final = 0.2
_PREFIX: Final = "setting "

log = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True)
class SharedSettingView:
    """A shared setting or key, and its state on this machine.

    It is `overridden` by a local value, `unused` if it is meant for other machines, and `waiting` until a machine that
    can decrypt it is online.
    """

    name: str
    state: Literal["applied", "overridden", "unused", "waiting", "invalid"]


@dataclass(frozen=True, slots=True)
class SharedSettingsView:
    """The shared settings. `values` has the effective value, without secrets, of each setting that one applies to."""

    settings: tuple[SharedSettingView, ...]
    values: Mapping[str, Any]
    servers: tuple[str, ...]
    file: str
    schema: Literal["coterie.shared-settings/1"] = "coterie.shared-settings/1"


@dataclass(slots=True)
class SharedSettings:
    """Changes may raise UserError."""

    values: GivenValues
    reloader: SettingsReloader
    _texts: dict[str, str | None] = field(default_factory=dict[str, str | None], repr=False)
    """The JSON of each value that is meant for this machine, or None if it cannot be decrypted."""

    async def run(self) -> None:
        """Apply changes until cancelled."""
        with self.values.node.changes.watch() as changes:
            while True:
                changes.pending.clear()
                self.refresh()
                await trio.sleep(CHECK_INTERVAL_S_MIN)
                await changes.wait()

    def refresh(self) -> None:
        """Apply the shared values. Each is validated again, because the admin's daemon may not have done so."""
        records = self._list_records()
        texts = {name: self.values.read(record) for name, record in records.items() if self._is_for_me(name, record)}
        if texts == self._texts:
            return
        self._texts, accepted = texts, dict[str, object]()
        for setting, group in groupby(sorted(texts), _get_setting):
            try:
                values = {name: json.loads(text) for name in group if (text := texts[name]) is not None}
                validated = validate_shared(values)
                self.reloader.check(validated)
            except (UserError, ValueError, RecursionError):  # the error could quote a secret
                log.warning("ignoring an invalid shared setting", name=setting)
            else:
                accepted |= {name: get_value(validated, name) for name in values}
        self.reloader.set_shared(accepted)

    def _list_records(self) -> dict[str, SharedRecord]:
        """Return the records by setting. If one is both a secret and not, as while it changes, the newer one counts."""
        records = sorted(self.values.records.read_all().values(), key=lambda record: (record.updated_ms, record.id))
        named = {item.name.removeprefix(_PREFIX): item for item in records if item.name.startswith(_PREFIX)}
        shareable = list_shareable() if named else {}
        return {name: record for name, record in named.items() if name in shareable}

    def _is_for_me(self, name: str, record: SharedRecord) -> bool:
        audience = record.environment if list_shareable()[name].is_for_all else SERVERS
        return not audience or self.values.node.me in self.values.list_audience(audience)

    async def change(self, name: str, words: Sequence[str]) -> SharedSettingsView:
        """Set a shared setting or one of its keys, or without `words` remove it."""
        self.values.require_admin("change shared settings")
        markers, records = list_shareable(), self._list_records()
        shared = next((item for item in markers if f"{name}.".startswith(f"{item}.")), None)
        if shared is None:
            hint = f"these can: {', '.join(markers)}; for others, omit --shared"
            raise UserError(f"`{redact_setting(name, is_valid=False)}` cannot be shared", hint)
        if not words and shared not in records:
            raise NotFound(f"`{shared}` is not shared", "see: coterie config --current")
        keys = name.split(".")[shared.count(".") :]
        value = self._build_value(shared, keys, words, records)
        record = None
        if value is not None:
            text, marker = _encode(value), markers[shared]
            record = SharedRecord("variable", "", "", _PREFIX + shared)
            if marker.is_secret(value):
                record = SharedRecord("secret", "", WORKERS if marker.is_for_all else SERVERS, record.name)
            await self.values.put(record, text)
        for other in self.values.records.read_all().values():
            if other.name == _PREFIX + shared and (record is None or other.id != record.id):
                await self.values.delete(other)
        return self.get_view()

    def _build_value(
        self, shared: str, keys: Sequence[str], words: Sequence[str], records: Mapping[str, SharedRecord]
    ) -> object:
        """Return the new value of `shared`, which must be valid together with the other keys of its setting."""
        related = (name for name in records if _get_setting(name) == _get_setting(shared))
        current = {name: json.loads(text) for name in related if (text := self.values.read(records[name])) is not None}
        if len(keys) > 1 and shared in records and shared not in current:
            hint = f"set all of `{shared}` at once, or use an admin's machine that is a server"
            raise UserError(f"this machine cannot decrypt the other keys of `{shared}`", hint)
        errors: list[UserError] = []
        for given in list_interpretations(words) if words else [None]:
            value = replace_key({keys[0]: current.get(shared)}, keys, given).get(keys[0])
            try:
                _encode(value)
                values = {name: item for name, item in {**current, shared: value}.items() if item is not None}
                validated = validate_shared(values)
                self.reloader.check(validated)
                for warning in find_suspicious_values(validated):
                    raise UserError(warning, "the shared settings were not changed")
            except UserError as error:
                errors.append(error)
            else:
                return value
        raise errors[0]

    def get_view(self) -> SharedSettingsView:
        self.refresh()
        file, node = self.reloader.get_status().file, self.values.node
        views = tuple(map(self._build_view, sorted(self._list_records())))
        applied = {_get_setting(view.name) for view in views if view.state == "applied"}
        values = redact_setting(self.reloader.current.model_dump(mode="json", include=applied))
        servers = sorted(map(node.members.get_name, self.values.list_audience(SERVERS)))
        return SharedSettingsView(views, values, tuple(servers), file)

    def _build_view(self, name: str) -> SharedSettingView:
        if name not in self._texts:
            return SharedSettingView(name, "unused")
        if is_set(self.reloader.local, name):
            return SharedSettingView(name, "overridden")
        if self._texts[name] is None:
            return SharedSettingView(name, "waiting")
        return SharedSettingView(name, "applied" if name in self.reloader.shared else "invalid")

    def list_unshared(self) -> list[str]:
        """Return the settings for servers that this machine has set for itself, and that are not shared."""
        local, records = self.reloader.local, self._list_records()
        names = (name for name, marker in list_shareable().items() if not marker.is_for_all and name not in records)
        return [name for name in names if get_value(local, name) and is_set(local, name)]


def describe_setting(record: SharedRecord) -> CredentialView | None:
    """Return how to replace the secrets in a record, or None if it is not a setting."""
    name = record.name.removeprefix(_PREFIX)
    if name == record.name:
        return None
    return CredentialView(f"the secrets in the setting {name}", f"coterie config set --shared {shlex.quote(name)} -")


def _get_setting(name: str) -> str:
    return name.partition(".")[0]


def _encode(value: object) -> str:
    """Return a value as JSON. YAML aliases can make it huge or circular, so encoding stops at the limit."""
    text = ""
    try:
        for part in json.JSONEncoder().iterencode(value):
            if len(text := text + part) > VALUE_CHARS_MAX:
                raise UserError(f"a shared setting can have at most {VALUE_CHARS_MAX} characters", "shorten it")
    except (TypeError, ValueError, RecursionError):
        raise UserError("a shared setting can contain only text, numbers, lists and maps", "quote the value") from None
    return text
