"""`coterie output NAME --since TIME`: delivers several runs of one name, oldest first."""

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from coterie.cli.render.output import print_message
from coterie.client.calls.client import Client
from coterie.features.exec.receive.watching import RunUnfinished
from coterie.formats.humanize import format_duration
from coterie_protocols.errors import UserError
from coterie_protocols.names import RUN_CHARS_SHOWN

if TYPE_CHECKING:
    from coterie.features.exec.documents import ExecHistoryDocument, ExecLimitsDocument, ExecRunDocument

UNFINISHED: Final = 75
_DAY_S: Final = 86_400


def describe_retention(client: Client, *, has_record: bool) -> str:
    limits: ExecLimitsDocument = client.get("/v1/exec/limits")
    days = limits.get("keep_days")
    duration = "without a time limit" if days is None else f"for {days:g} days"
    retention = f"this machine keeps results {duration}, unless it needs their space"
    return f"{retention}, but none expires before --new has delivered it" if has_record else retention


def read_since(client: Client, name: str, since_s: float, read: "Callable[[ExecRunDocument], int]") -> int:
    """Return 1 if any run has failed or cannot be read, or else 75 if one has not finished. Raise UserError."""
    history: ExecHistoryDocument = client.get("/v1/exec/history", name=name, since_s=since_s)
    if history["keep_days"] is not None and since_s > history["keep_days"] * _DAY_S:
        print_message(f"warning: the output of any runs before the last {history['keep_days']:g} days has expired")
    if not history["runs"]:
        print_message(f"{name} has no run in the last {format_duration(since_s)}")
    codes: set[int] = set()
    for found in history["runs"]:
        try:
            codes.add(read(found))
        except RunUnfinished as error:
            print_message(error.describe())
            codes.add(UNFINISHED)
        except UserError as error:
            print_message(f"error: run {found['run'][:RUN_CHARS_SHOWN]} is missing from the output: {error.message}")
            codes.add(1)
    return 1 if codes - {0, UNFINISHED} else max(codes, default=0)
