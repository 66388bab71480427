"""Follows the hand-over of a departing machine's files, and reports the files that a removal has lost."""

import time
from typing import TYPE_CHECKING, Final

from coterie.cli.render.formatting import format_count, shorten_run_id
from coterie.cli.render.output import print_message
from coterie.formats.humanize import format_binary_size, format_names

if TYPE_CHECKING:
    from coterie.client.calls.client import Client
    from coterie.formats.documents import HandOverDocument, LostFilesDocument, NamedStatesDocument, SingleCopiesDocument

HAND_OVER_S_MAX: Final = 600.0
PROGRESS_INTERVAL_S: Final = 5.0


def hand_over(client: "Client", name: str = "") -> str:
    """Copy the files that only one machine has. Return what went wrong, or an empty string if all were copied."""
    deadline = time.monotonic() + HAND_OVER_S_MAX
    print_at = 0.0
    machine = name or "this machine"
    progress: HandOverDocument = client.post("/v1/members/hand-over", {"member": name})
    while not progress["is_finished"] and time.monotonic() < deadline:
        if progress["remaining"] and time.monotonic() >= print_at:
            print_message(f"copying what only {machine} has: {format_files(progress['remaining'])} left")
            print_at = time.monotonic() + PROGRESS_INTERVAL_S
        progress = client.post("/v1/members/hand-over", {"member": name, "follow": True})
    remaining = progress["remaining"]
    if remaining is None:
        return f"{machine} could not compare its files with the others'; its daemon's log has the reason"
    if not remaining["files"]:
        print_message(f"other machines have all uploads of {machine}, and the files of its finished jobs")
        return ""
    if not progress["is_finished"]:
        return f"the time ran out before {format_files(remaining)} of {machine} were copied"
    cause = "each is offline or unfit, or its `keep` or `policy.limits.disk` does not allow them"
    return f"no other machine took {format_files(remaining)} of {machine}: {cause}"


def format_files(files: "SingleCopiesDocument") -> str:
    return f"{format_count(files['files'], 'file')} ({format_binary_size(files['bytes'])})"


def warn_about_states(client: "Client", name: str) -> None:
    """Name the states whose current version the removal of a machine may lose."""
    from coterie.client.calls.connection import OptionalRoute

    with OptionalRoute():
        document: NamedStatesDocument = client.get("/v1/states", timeout_s=HAND_OVER_S_MAX)
        for state in document["states"]:
            if state["versions"] and set(state["versions"][0]["holders"]) <= {name}:
                print_message(
                    f"warning: no other reachable machine has the current version of the state {state['name']}; "
                    "see: coterie state list"
                )


def print_lost_files(lost: "LostFilesDocument | None") -> None:
    if lost is None:
        return
    if not lost["files"]:
        print_message("no finished job has lost its log, artifacts or source tree")
        return
    counts = [format_count(count, kind.removesuffix("s")) for kind, count in sorted(lost["files"].items())]
    print_message(f"warning: no remaining machine is known to have {format_names(counts)}")
    if lost["runs"]:
        print_message(f"  the newest affected runs: {', '.join(map(shorten_run_id, lost['runs']))}")
    if lost["unasked"]:
        print_message(f"  {format_names(lost['unasked'])} could not be asked, and may have some")
