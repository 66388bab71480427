"""`coterie github runners`."""

from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

import click

from coterie.cli.options import daemon_options, get_client, single_option
from coterie.cli.render.output import print_json, print_message
from coterie.system.machine import count_cpus
from coterie_protocols.errors import UserError

if TYPE_CHECKING:
    from coterie.client.calls.client import Client
    from coterie.features.runners.autoscaler import AutoscalerStatus

RUNNERS_MAX: Final = 1024
SCHEMA: Final = "coterie.github-runners/1"
"""The schema of each JSON line: `runner` for a runner event, or `queue` for the queue state."""
runner_dir_option = click.option(
    "--runner-dir",
    type=click.Path(path_type=Path, file_okay=False, exists=True),
    metavar="DIR",
    help="Directory of the extracted runner program  [default: from the settings, else ~/actions-runner]",
)


@click.command(
    "runners",
    epilog="""\b
Example:   coterie github runners --owner acme
           coterie github runners --owner acme/app --label gpu --max 2 --runner-dir /opt/actions-runner""",
)
@daemon_options
@single_option("--owner", required=True, metavar="NAME", help="Organization, or a single repository such as acme/app.")
@single_option("--label", default="coterie", show_default=True, help="The runs-on label to serve.")
@click.option(
    "--max",
    "runners_max",
    type=click.IntRange(1, RUNNERS_MAX),
    metavar="N",
    help="Maximum number of concurrent runners  [default: one per CPU]",
)
@click.option("--no-p2p", is_flag=True, help="Do not reserve slots for coterie jobs, which otherwise get up to half.")
@runner_dir_option
@click.option(
    "--allow-public", is_flag=True, help="Allow public repositories, where anyone's pull request could run here."
)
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
    """Provide self-hosted runners on this machine.

    Runs jobs queued on GitHub, Gitea or Forgejo until you press Ctrl-C. Each job gets a new runner in its own sandbox
    as soon as it is queued. No open port or daemon is needed. To spread runners across a coterie, use the `github`
    setting.

    The token is read from GH_TOKEN or `gh auth token`. Organizations require the admin:org scope.
    """
    from coterie.app.log import configure_log
    from coterie.features.runners.runner_host import RunnerCallbacks, host_runners
    from coterie.features.runners.scopes import RunnerConfig

    slots = runners_max or count_cpus()
    runner_spec = RunnerConfig(owner, label, slots, shares_slots=not no_p2p, allows_public=allow_public)
    count_other_jobs = partial(count_daemon_jobs, get_client(socket))
    program = runner_dir and runner_dir.resolve()
    callbacks = (
        RunnerCallbacks(print_runner_json, _print_report_json)
        if as_json
        else RunnerCallbacks(print_runner_text, _print_report_text)
    )
    configure_log("error", "auto")  # progress is reported through the callbacks
    host_runners(runner_spec, program, slots, count_other_jobs, callbacks)


def count_daemon_jobs(client: "Client") -> int:
    """Count the local daemon's running and queued jobs. Return 0 if no daemon is running."""
    try:
        status = client.status()
    except UserError:
        return 0
    return len(status["running"]) + int(status["runs"].get("queued", 0))


def print_runner_text(name: str, event: str, last_lines: Sequence[str]) -> None:
    print_message(f"{name}: {event}")
    for line in last_lines:
        print_message(f"    {line}")


def _print_report_text(report: "AutoscalerStatus") -> None:
    if report.problem or not report.listening:
        print_message(f"waiting: {report.problem or 'querying the queue'}")
    else:
        print_message(f"listening: {report.demand} jobs, {report.running} runners, capacity {report.capacity}")


def print_runner_json(name: str, event: str, last_lines: Sequence[str]) -> None:
    print_json({"schema": SCHEMA, "runner": name, "event": event, "last_lines": list(last_lines)})


def _print_report_json(report: "AutoscalerStatus") -> None:
    from dataclasses import asdict

    print_json({"schema": SCHEMA, "queue": asdict(report)})
