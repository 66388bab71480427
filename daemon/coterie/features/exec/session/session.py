"""What one use of a command works with."""

from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

from coterie.client.calls.client import Client
from coterie.features.exec.receive.outcome import DeliveryOptions
from coterie_protocols.errors import UserError

if TYPE_CHECKING:
    from coterie.formats.documents import RunDocument


@dataclass(frozen=True, slots=True)
class Session:
    client: Client
    delivery: DeliveryOptions
    scratch: Path
    detach: bool = False
    as_json: bool = False
    """Whether to print the run or the schedule as JSON. `delivery` has the option for results."""

    def keep_output(self, *, is_partial: bool = False) -> AbstractContextManager[None]:
        """Enclose the functions that deliver results. See `earlier_output.py`."""
        delivery = self.delivery
        if delivery.done is None:
            return nullcontext()
        from coterie.features.exec.receive.lists.earlier_output import keep_output

        stdout = delivery.shown.stdout
        return keep_output(
            self.client, delivery.done, stdout, self.scratch, as_json=delivery.as_json, is_partial=is_partial
        )

    def check_list_options(self, run: "RunDocument") -> None:
        if self.delivery.list_options and run["kind"] != "list":
            raise UserError(
                f"{self.delivery.list_options} cannot be used for one command, or for a list in batches", "omit it"
            )

    def describe_continuation(self, run_id: str) -> str:
        return f"the run continues; for its output: {self.delivery.format_delivery(run_id)} --follow"
