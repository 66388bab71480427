"""Runs the set-up in the checkout, and prepares for finding what the tries change."""

from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from coterie.features.exec.job.launcher import Launcher
from coterie.tries.left_files import LeftFileFinder, Rules
from coterie.tries.set_up import SetUp

if TYPE_CHECKING:
    from coterie.features.exec.job.changes.tracker import ChangeTracker
    from coterie.tries.open_watch import OpenWatch


class Checkout(NamedTuple):
    """What is known about it after the set-up."""

    set_up: SetUp
    finder: LeftFileFinder
    tracker: "ChangeTracker | None"


def set_up_checkout(
    launcher: Launcher,
    home: Path,
    temporary: Path,
    finish: Callable[[], None] = lambda: None,
    opened: "OpenWatch | None" = None,
) -> Checkout:
    """`finish` can still change the files after the set-up. Raise UserError or OSError."""
    invocation = launcher.invocation
    tracker = None
    if invocation.has_changes:
        from coterie.features.exec.job.changes.tracker import ChangeTracker  # slow to import

        tracker = ChangeTracker(invocation, Path.cwd(), temporary / ".coterie-originals")
    for name in invocation.outputs:
        (launcher.directory / name).mkdir(parents=True, exist_ok=True)
    if opened is not None and invocation.has_set_up:
        opened.watch(Path.cwd())
        opened.begin_try(Path.cwd())
    set_up = launcher.set_up(temporary)
    # The checkout may be copied next, which must not count. But a server could open a file meanwhile, so with one,
    # the watch continues, and a copy makes every file count.
    if opened is not None and not set_up.has_outside_user:
        opened.stop()
    finish()
    rules = Rules(
        invocation.directory,
        invocation.covered,
        invocation.discard,
        invocation.included,
        tolerates_ignored=bool(invocation.outputs),
        is_strict=invocation.is_strict,
    )
    finder = LeftFileFinder(set_up, home, rules)
    if tracker is not None:
        tracker.finish_set_up(finder)
    return Checkout(set_up, finder, tracker)
