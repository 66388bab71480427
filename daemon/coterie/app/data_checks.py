"""Checks the files that a daemon needs to start, without starting one. Each check raises UserError on failure."""

from pathlib import Path

from coterie.app.data_directory import IDENTITY_FILE, read_membership
from coterie.engine.journal.errors import build_corruption_error
from coterie.node.network.identity_file import load_identity
from coterie.node.store.inspection import check_event_store, find_page_damage, is_checked_completely


def verify_identity(path: Path) -> None:
    """Check the key file."""
    load_identity(path)


def verify_membership(data_dir: Path) -> None:
    """Check the membership record."""
    read_membership(data_dir, load_identity(data_dir / IDENTITY_FILE))


def verify_store(path: Path) -> bool:
    """Check the event store of a stopped daemon. Return False if it is so large that only a part was read."""
    check_event_store(path)
    return is_checked_completely(path)


def verify_journal(path: Path) -> None:
    """Check the engine's journal of a stopped daemon."""
    if damage := find_page_damage(path):
        raise build_corruption_error(str(path), damage)
