"""What `peer add` and `peer upgrade` ask of the coterie, through one of its daemons."""

import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

from coterie.client.calls.client import Client
from coterie.features.fleet import host_program
from coterie.features.fleet.host import Host
from coterie.features.fleet.outdated import find_outdated
from coterie.formats.generated_steps import CHECK_NAME
from coterie.formats.humanize import format_names
from coterie_protocols.errors import TryLater, UserError
from coterie_protocols.policy import LACKS_SANDBOX

if TYPE_CHECKING:
    from coterie.formats.documents import MemberDocument

ARRIVAL_S_MAX: Final = 90.0
FIRST_JOB_S_MAX: Final = 600.0
"""A machine prepares its sandbox during its first job."""
POLL_INTERVAL_S: Final = 0.2
ENDPOINTS_MAX: Final = 64
_TCP_ADDRESS: Final = re.compile(r"/(?:ip4|ip6|dns[46]?)/([^/]+)/tcp/([0-9]+)")


class _Endpoint(NamedTuple):
    address: str
    host: str
    port: int


def find_member(client: Client, peer: str) -> "MemberDocument | None":
    return next((member for member in client.members()["members"] if member["peer"] == peer), None)


def find_contact(client: Client, host: Host) -> str:
    """Return an address of a member to which the host can connect. Raise UserError if there is none."""
    endpoints = sorted(_iter_endpoints(client), key=lambda endpoint: endpoint.host.startswith(("127.", "::1")))
    endpoints = endpoints[:ENDPOINTS_MAX]
    problems = host.call(host_program.find_reachable, [(endpoint.host, endpoint.port) for endpoint in endpoints])
    if "" in problems:
        return endpoints[problems.index("")].address
    tried = (f"{item.host} port {item.port}: {problem}" for item, problem in zip(endpoints, problems, strict=True))
    raise UserError(
        f"it cannot connect to any machine of the coterie ({'; '.join(list(tried)[:4])})",
        "open that port, or add it from a machine that it can reach; see: coterie network status",
    )


def _iter_endpoints(client: Client) -> Iterator[_Endpoint]:
    for member in client.members()["members"]:
        for address in member["addresses"] if member["state"] in ("self", "alive") else ():
            if match := _TCP_ADDRESS.match(address):
                yield _Endpoint(f"{address}/p2p/{member['peer']}", match[1], int(match[2]))


def wait_until_online(client: Client, peer: str, host: Host) -> "MemberDocument":
    """The coterie can still show the drain of a daemon that has restarted."""
    is_draining = bool((host.facts["status"] or {}).get("draining"))
    deadline = time.monotonic() + ARRIVAL_S_MAX
    while time.monotonic() < deadline:
        member = find_member(client, peer)
        if member is not None and member["state"] in ("self", "alive") and member.get("draining", False) == is_draining:
            return member
        time.sleep(POLL_INTERVAL_S)
    raise TryLater(
        f"its daemon is not online after {ARRIVAL_S_MAX:g} s",
        f"run: {host.format_command(f'{host.program} status')}; if it ends at logout, add --system",
    )


def run_first_job(client: Client, member: "MemberDocument") -> str:
    """Return what the machine has shown. Raise UserError if it has not run a command that it should have."""
    if member.get("draining"):
        return "is online, but drained until `coterie peer drain --end`"
    if "work" not in member["roles"] or not member["slots"] or member.get("paused"):
        return "is online, but takes no jobs now"
    if member.get("lacks_sandbox") and member["state"] != "self":
        return f"is online, but {LACKS_SANDBOX}"
    if outdated := sorted(item["name"] for item in find_outdated(client)):
        return f"is online, but starts no work before the upgrade of {format_names(outdated)}"
    if member["free"] <= 0:
        return "is running jobs"
    command = [sys.executable, "-P", "-m", "coterie.cli", "--socket", client.address]
    if client.tunnel is not None:  # a second connection could ask for a password again
        command[-1] = str(client.tunnel.open())
    with tempfile.TemporaryDirectory() as directory:
        Path(directory, "README").write_text("This run has checked that a machine can run jobs.\n")
        command += ("exec", "--name", CHECK_NAME, "--no-cache", "--on", member["peer"], "--", "true")
        options = {"stdin": subprocess.DEVNULL, "cwd": directory, "timeout": FIRST_JOB_S_MAX}
        try:
            ended = subprocess.run(command, capture_output=True, check=False, **options)  # type: ignore[call-overload]
        except subprocess.TimeoutExpired:
            raise TryLater(f"it has run no job within {FIRST_JOB_S_MAX:g} s", "see: coterie list") from None
    if ended.returncode:
        cause = ended.stderr.decode(errors="replace").strip()
        raise UserError(f"its daemon is running, but a job has failed:\n{cause}", "run `coterie doctor` there")
    return "has run a job"
