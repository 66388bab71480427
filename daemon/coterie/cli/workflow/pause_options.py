"""The options that make a submission or a rerun a debug run."""

from collections.abc import Collection
from pathlib import Path
from typing import Final

import click

from coterie.cli.options import Seconds
from coterie_protocols.errors import UserError

DEFAULT_PAUSE_S: Final = 30 * 60

pause_for_option = click.option(
    "--pause-for",
    type=Seconds(min=1),
    metavar="DURATION",
    help="How long a failed job stays paused, at most 6h  [default: 30m]",
)


def build_pause_field(is_debug: bool, pause_for: float | None) -> dict[str, int]:
    """Return the request field for a debug run, which a duration implies."""
    if pause_for is None:
        return {"pause_s": DEFAULT_PAUSE_S} if is_debug else {}
    from coterie_protocols.names import PAUSE_S_MAX

    if not pause_for <= PAUSE_S_MAX:
        raise click.UsageError(f"--pause-for must be at most {PAUSE_S_MAX // 3600}h")
    return {"pause_s": round(pause_for)}


def require_ignored_value_files(directory: Path, value_files: Collection[Path]) -> None:
    """Raise UserError if a retry would copy a file of secrets or variables, which `coterie shell` cannot recognize."""
    if not value_files:
        return
    from coterie.source.git.changes import find_uncommitted_paths
    from coterie.source.git.git_command import query_git
    from coterie.source.value_files import find_value_files

    top = query_git(directory, "rev-parse", "--show-toplevel")
    root = Path(top) if top else directory
    names = find_value_files(root, value_files)
    exposed = names - find_value_files(root, names=names)
    if top:
        exposed &= {*find_uncommitted_paths(root)}
    if exposed:
        raise UserError(
            f"a retry would copy {min(exposed)}, a file of secrets or variables, into the paused job",
            "add it to .gitignore, or move it out of the work tree",
        )
