"""Waits until a submitted run no longer depends on this machine for its files."""

import sys
from time import monotonic
from typing import Final

from coterie.cli.render.output import colorize, print_message
from coterie.client.calls.client import Client
from coterie.client.calls.connection import quote_segment
from coterie.formats.documents import CopiesDocument

STALL_S_MAX: Final = 10.0
SCAN_BYTES_PER_S_MIN: Final = 10e6
"""Once a transfer has begun, it may pause while both machines search a source tree for the parts that they share."""
PROGRESS_INTERVAL_S: Final = 5.0
STAY_ONLINE: Final = "this machine has the only copy of the run's files, and must stay on until they are copied"


def wait_for_copy(client: Client, run: str) -> bool:
    """Return True once another member has the run's files. If none is receiving them, say so, and return False."""
    sent_bytes, progress_at, report_at = 0, monotonic(), 0.0
    while True:
        copies: CopiesDocument = client.get(f"/v1/workflows/{quote_segment(run)}/copies")  # waits up to a second
        if not copies["is_needed"]:
            return True
        if copies["sent_bytes"] > sent_bytes:
            sent_bytes, progress_at = copies["sent_bytes"], monotonic()
        scan_s = copies["size_bytes"] / SCAN_BYTES_PER_S_MIN if sent_bytes else 0.0
        if not copies["online"] or monotonic() - progress_at > STALL_S_MAX + scan_s:
            cause = "no other machine is fetching them" if copies["online"] else "no other machine is online"
            print_message(f"{colorize('note:', 'yellow', sys.stderr)} {STAY_ONLINE}: {cause}")
            return False
        if monotonic() >= report_at:
            share, report_at = sent_bytes / copies["size_bytes"], monotonic() + PROGRESS_INTERVAL_S
            print_message(f"copying the run's files to another machine: {share:.0%}; this machine must stay on")
