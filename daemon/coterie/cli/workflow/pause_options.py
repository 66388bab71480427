"""The options that make a submission or a rerun a debug run."""

from typing import Final

import click

from coterie.cli.options import Seconds

DEFAULT_PAUSE_S: Final = 30 * 60

pause_for_option = click.option(
    "--pause-for",
    type=Seconds(min=1),
    metavar="DURATION",
    help="How long a failed job stays paused, at most 6h  [default: 30m]",
)


def build_pause_field(is_debug: bool, pause_for: float | None) -> dict[str, int]:
    """Return the request field for a debug run, which a duration implies. Older daemons would reject the field."""
    if pause_for is None:
        return {"pause_s": DEFAULT_PAUSE_S} if is_debug else {}
    from coterie_protocols.clock.submission import PAUSE_S_MAX

    if not pause_for <= PAUSE_S_MAX:
        raise click.UsageError(f"--pause-for must be at most {PAUSE_S_MAX // 3600}h")
    return {"pause_s": round(pause_for)}
