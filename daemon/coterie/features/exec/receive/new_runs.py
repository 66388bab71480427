"""`coterie output NAME --new`: delivers each finished run of a name once in a directory, oldest first."""

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from coterie.client.calls.client import Client
from coterie.features.exec.local.collection import Receipt
from coterie_protocols.errors import UserError

if TYPE_CHECKING:
    from coterie.features.exec.documents import ExecRunDocument


def read_new(
    client: Client,
    name: str,
    skipped: Sequence[str],
    read: "Callable[[ExecRunDocument, Receipt], int]",
    *,
    follow: bool,
) -> int:
    raise UserError("the daemon cannot list the new runs of a name", "use --since")
