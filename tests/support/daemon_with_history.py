"""Creates daemons whose clock already contains many runs."""

from contextlib import closing
from pathlib import Path
from typing import Final

from bench.histories import make_founder_history
from coterie.app.init_and_join import IDENTITY_FILE, init_coterie, read_membership
from coterie.node.network.identity_file import load_identity
from coterie.node.store.sqlite import SqliteStore
from coterie.system.wall_clock import unix_ms
from support.real_daemon import DaemonProcess

OLD_EVENTS: Final = 2_500
"""More events than a checkpoint must prune before it is written."""
RETENTION_DAYS: Final = 0.0002
"""17 seconds."""
OFFLINE_SETTINGS: Final = {"public_network": False, "local_discovery": False, "port_mapping": False, "ip_services": []}


def make_daemon_with_history(data_dir: Path, events: int, since_ms: int, **settings: object) -> DaemonProcess:
    """Return the unstarted founder of a coterie with a history of `events` events. It has no job slots."""
    init_coterie(data_dir, "old")
    key = load_identity(data_dir / IDENTITY_FILE)
    initial_events = read_membership(data_dir, key).events
    with closing(SqliteStore(data_dir / "coterie.db")) as store:
        store.append([*initial_events, *make_founder_history(key, initial_events, events, since_ms)])
    return DaemonProcess(data_dir, settings={**OFFLINE_SETTINGS, "slots": 0, **settings})


def make_pruning_daemon(data_dir: Path, **settings: object) -> DaemonProcess:
    """Like `make_daemon_with_history`, with a short retention period so that the runs are pruned soon."""
    return make_daemon_with_history(
        data_dir, OLD_EVENTS, unix_ms() - 10 * OLD_EVENTS, **{"keep": {"days": RETENTION_DAYS}, **settings}
    )
