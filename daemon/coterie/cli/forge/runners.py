"""`coterie github runners`."""

import os
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

import click

from coterie.cli.options import client_of, daemon_options
from coterie.cli.render.output import print_json, say
from coterie_protocols.errors import UserError

if TYPE_CHECKING:
    from coterie.client.calls.client import Client
    from coterie.forge.runners.keeper import KeeperReport

RUNNERS_MAX: Final = 1024
SCHEMA: Final = "coterie.github-runners/1"
"""The schema of each line: `runner` has what happened to one, `queue` its state."""
runner_dir_option = click.option(
    "--runner-dir",
    type=click.Path(path_type=Path, file_okay=False, exists=True),
    metavar="DIR",
    help="The unpacked runner program  [default: as the settings say, else ~/actions-runner]",
)


@click.command(
    "runners",
    epilog="""\b
Example:   coterie github runners --owner acme
           coterie github runners --owner acme/app --label gpu --max 2 --runner-dir /opt/actions-runner""",
)
@daemon_options
@click.option(
    "--owner", required=True, metavar="NAME", help="Whose jobs to run: an organisation, or one repository (acme/app)."
)
@click.option("--label", default="coterie", show_default=True, help="The label that jobs name in runs-on.")
@click.option(
    "--max",
    "runners_max",
    type=click.IntRange(1, RUNNERS_MAX),
    metavar="N",
    help="Runners at a time  [default: one a CPU]",
)
@click.option("--no-p2p", is_flag=True, help="Leave no slots to the jobs of a coterie; else they keep up to half.")
@runner_dir_option
@click.option("--allow-public", is_flag=True, help="Also where anybody's pull request could run here.")
def runners(
    socket: Path | None,
    as_json: bool,
    owner: str,
    label: str,
    runners_max: int | None,
    no_p2p: bool,
    runner_dir: Path | None,
    allow_public: bool,
) -> None:
    """Run jobs that wait at GitHub, Gitea or Forgejo on this machine, until Ctrl-C.

    Each job gets a new runner in a sandbox of its own, as soon as it is queued. No port has to be open, and no daemon
    has to run: to share this among the machines of a coterie, use the setting `github`.

    The token is that of GH_TOKEN or `gh auth token`; for an organisation it needs the scope admin:org.
    """
    from coterie.forge.runners.places import LentRunners
    from coterie.local.lending import Telling, lend_here

    slots = runners_max or os.cpu_count() or 1
    lent = LentRunners(owner, label, slots, shares=not no_p2p, allows_public=allow_public)
    others = partial(jobs_of_daemon, client_of(socket))
    program = runner_dir and runner_dir.resolve()
    telling = Telling(print_runner, _print_report) if as_json else Telling(say_runner, _say_report)
    lend_here(lent, program, slots, others, telling)


def jobs_of_daemon(client: "Client") -> int:
    """The jobs of the daemon here, if there is one."""
    try:
        status = client.status()
    except UserError:
        return 0
    return len(status["running"]) + int(status["runs"].get("queued", 0))


def say_runner(name: str, event: str, last_lines: Sequence[str]) -> None:
    say(f"{name}: {event}")
    for line in last_lines:
        say(f"    {line}")


def _say_report(report: "KeeperReport") -> None:
    if report.problem or not report.listening:
        say(f"waiting: {report.problem or 'asking for the queue'}")
    else:
        say(f"listening: {report.demand} jobs, {report.running} runners, room for {report.capacity}")


def print_runner(name: str, event: str, last_lines: Sequence[str]) -> None:
    print_json({"schema": SCHEMA, "runner": name, "event": event, "last_lines": list(last_lines)})


def _print_report(report: "KeeperReport") -> None:
    from dataclasses import asdict

    print_json({"schema": SCHEMA, "queue": asdict(report)})
