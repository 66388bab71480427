"""Applies changes in the settings file to a running daemon, and reports the changes that need a restart."""

from collections.abc import Awaitable, Callable, Collection, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Literal

import structlog
import trio

from coterie.settings.model import Live, RestartFor, list_marked
from coterie.settings.settings import Settings, find_settings_path, load_settings
from coterie.settings.shared_settings import apply_shared
from coterie.settings.suspicious_values import find_suspicious_values
from coterie_protocols.errors import UserError

POLL_INTERVAL_S: Final = 2.0

BackgroundTask = Callable[[], Awaitable[None]]

log = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True)
class SettingsStatusView:
    """The relation between the running daemon and its settings file.

    - `restart_needed`: the changed settings that take effect only after a restart.
    - `error`: why the file cannot be used. The daemon then keeps its last valid settings.
    - `warnings`: valid values that are probably mistakes.
    """

    file: str
    restart_needed: tuple[str, ...]
    error: str
    warnings: tuple[str, ...]
    schema: Literal["coterie.settings-status/1"] = "coterie.settings-status/1"


class SettingsReloader:
    """The settings of a running daemon. `config` and `overrides` are the arguments of `load_settings`."""

    def __init__(self, config: Path | None, overrides: Mapping[str, object]) -> None:
        self._config, self._overrides = config, overrides
        self._file_state = self._read_file_state()
        self.initial = self._configured = load_settings(config, overrides)
        self.local = self.initial
        """The last valid settings of this machine, without the shared ones."""
        self.shared: Mapping[str, object] = {}
        self.current = self.initial
        """The settings in effect: the live ones follow the file, and the others are from `initial`."""
        self.restart_requested = False
        self._error = ""
        self._subscribers: list[tuple[Collection[str], Callable[[Settings], None]]] = []
        self._checks: list[Callable[[Settings], object]] = []
        self._live = set(list_marked(type(self.initial), *Live))

    def subscribe(self, names: Collection[str], apply: Callable[[Settings], None]) -> None:
        """Call `apply` whenever one of these live settings changes."""
        if fixed := set(names) - self._live:
            raise ValueError(f"not declared as live: {', '.join(sorted(fixed))}")
        self._subscribers.append((names, apply))

    def rerun_on_change(self, names: Collection[str], work: Callable[[Settings], Awaitable[None]]) -> BackgroundTask:
        """Return a task that runs `work`, and cancels it and runs it again whenever one of these settings changes."""
        scope = trio.CancelScope()

        async def run_work() -> None:
            nonlocal scope
            while True:
                with trio.CancelScope() as scope:
                    await work(self.current)
                    await trio.sleep_forever()

        self.subscribe(names, lambda _: scope.cancel())
        return run_work

    def require_restart(self, name: str) -> None:
        """Declare that this daemon cannot apply a change of a live setting."""
        self._live.remove(name)

    def add_check(self, check: Callable[[Settings], object]) -> None:
        """Treat the file as invalid if `check` raises UserError for its settings."""
        self._checks.append(check)

    def check(self, settings: Settings) -> None:
        """Raise UserError if this daemon cannot use the settings."""
        for check in self._checks:
            check(settings)

    def set_shared(self, values: Mapping[str, object]) -> None:
        """Replace the validated shared values, which apply where this machine has none of its own."""
        self.shared = values
        self._apply()

    async def run(self) -> None:
        """Poll the settings file until cancelled."""
        for warning in find_suspicious_values(self.current):
            log.warning("suspicious setting", problem=warning)
        while True:
            await trio.sleep(POLL_INTERVAL_S)
            self.refresh()

    def refresh(self) -> None:
        """Reload the settings file if it has changed."""
        if (file_state := self._read_file_state()) == self._file_state:
            return
        self._file_state = file_state
        try:
            settings = load_settings(self._config, self._overrides)
            self.check(settings)
        except UserError as error:
            self._error = error.message
            log.warning("ignoring the invalid settings file", reason=error.message)
            return
        self.local, self._error = settings, ""
        self._apply()

    def _apply(self) -> None:
        settings = apply_shared(self.local, self.shared)
        changed = _find_changes(self._configured, settings)
        self._configured = settings
        self.current = settings.model_copy(update={name: getattr(self.initial, name) for name in self._find_pending()})
        for names, apply in self._subscribers:
            if not changed.isdisjoint(names):
                apply(self.current)
        if changed:
            log.info("settings changed", names=sorted(changed), restart_needed=self._list_restart_needed())

    def get_status(self) -> SettingsStatusView:
        self.refresh()
        warnings = tuple(find_suspicious_values(self._configured))
        return SettingsStatusView(str(self._file_state[0]), self._list_restart_needed(), self._error, warnings)

    def get_warning(self) -> str:
        """Return a message if the daemon's settings differ from the file, otherwise an empty string."""
        self.refresh()
        if self._error:
            return f"the daemon keeps its previous settings, because the file is invalid: {self._error}"
        names = self._list_restart_needed()
        return f"to apply the changed settings ({', '.join(names)}), run: coterie restart" if names else ""

    def request_restart(self) -> None:
        """Make the daemon start again after it stops. Raise UserError if it would fail on an invalid file."""
        self.refresh()
        if self._error:
            raise UserError(
                self._error, "correct the file, then run `coterie restart` again; the daemon is still running"
            )
        self.restart_requested = True

    def _list_restart_needed(self) -> tuple[str, ...]:
        if self._configured is self.initial:
            return ()
        old, new = self._select_fixed_parts(self.initial), self._select_fixed_parts(self._configured)
        return tuple(sorted({*self._find_pending(), *(name for name in old if old[name] != new[name])}))

    def _select_fixed_parts(self, settings: Settings) -> dict[str, object]:
        parts = {
            f"{name}.{marker.key}": marker.select(getattr(getattr(settings, name), marker.key))
            for name in self._live
            for marker in type(settings).model_fields[name].metadata
            if isinstance(marker, RestartFor)
        }
        # Setting `listen` to its default value still ends the optional addresses.
        return {**parts, "listen": settings.list_optional_listen_addresses()}

    def _find_pending(self) -> set[str]:
        """Return the changed settings that are not live."""
        return _find_changes(self.initial, self._configured) - self._live

    def _read_file_state(self) -> tuple[Path, tuple[int, ...]]:
        path = find_settings_path(self._config)
        try:
            stat = path.stat()
        except OSError:
            return path, ()
        return path, (stat.st_ino, stat.st_size, stat.st_ctime_ns)


def _find_changes(old: Settings, new: Settings) -> set[str]:
    """Return the settings whose values differ. Defaults are not compared, because some depend on the hardware."""
    return {name for name in old.model_fields_set | new.model_fields_set if getattr(old, name) != getattr(new, name)}
