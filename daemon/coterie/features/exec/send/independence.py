"""Gives a run's files to other machines, and says whether the run still needs this one."""

from typing import TYPE_CHECKING, Final

from coterie.cli.render.output import print_message
from coterie.cli.workflow.copies import STAY_ONLINE, wait_for_copy
from coterie.client.calls.client import Client
from coterie.client.calls.connection import quote_segment
from coterie_protocols.errors import UserError

if TYPE_CHECKING:
    from coterie.features.exec.documents import InputCopiesDocument
    from coterie.formats.documents import NamedStateDocument

COPY_S_MAX: Final = 7200.0


def secure_inputs(client: Client, run: str, state_name: str | None, is_detached: bool) -> None:
    route = f"/v1/exec/{quote_segment(run)}/copies"
    try:
        copies: InputCopiesDocument = client.post(route, timeout_s=COPY_S_MAX, items=is_detached)
        if not copies["is_copied"]:
            print_message(STAY_ONLINE)
        elif wait_for_copy(client, run):
            _report_need(copies["need"] or _find_state_need(client, state_name))
    except UserError as error:
        print_message(f"{STAY_ONLINE}: {error.message}")


def _report_need(need: str) -> None:
    if need:
        print_message(f"this machine must stay on, because {need}")
    else:
        print_message("other machines have the run's files, so this one may go offline")


def _find_state_need(client: Client, name: str | None) -> str:
    if name is None:
        return ""
    state: NamedStateDocument = client.get("/v1/state", name=name)
    if state["versions"] and state["versions"][0]["holders"] == [client.status()["name"]]:
        return f"no other one that is online has the state {name}"
    return ""
