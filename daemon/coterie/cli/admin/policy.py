"""`coterie policy`: what this machine serves, and whom it served."""

import re
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any, Final

import click

from coterie.cli.lazy import CommandGroup
from coterie.cli.options import WorkflowPath, client_of, config_option, daemon_options, json_option
from coterie.cli.render.formatting import peer_names, short_peer, short_run
from coterie.cli.render.output import paint, print_json, print_table, say, show
from coterie.cli.render.terminal_text import text_alone

EXIT_REFUSED: Final = 1
UNITS: Final = {"m": "minutes", "h": "hours", "d": "days"}


class PastTime(click.ParamType[str, str]):
    """A time ago such as 30m, 2h or 7d, or a date, as RFC 3339 in UTC."""

    name = "time"

    def convert(self, value: str, param: click.Parameter | None, ctx: click.Context | None) -> str:
        """Reads the text; fails with a usage error."""
        ago = re.fullmatch(r"(\d{1,6})([mhd])", value)
        try:
            if ago:
                at = datetime.now(UTC) - timedelta(**{UNITS[ago[2]]: int(ago[1])})
            else:
                at = datetime.fromisoformat(value).astimezone(UTC)
        except (ValueError, OverflowError):
            self.fail(f"{value!r} is no time; write it like 30m, 2h, 7d, 2026-11-21 or 2026-11-21T14:30", param, ctx)
        return f"{at:%Y-%m-%dT%H:%M:%S}.{at.microsecond // 1000:03}Z"


@click.group("policy", cls=CommandGroup)
def policy() -> None:
    """Check which jobs this machine allows, and show whose jobs it ran.

    The setting `policy` says what it serves: see `coterie config policy`.
    """


@policy.command("check", epilog="Example:  coterie policy check ci.yml --ref main --submitter laptop")
@json_option
@click.argument("file", type=WorkflowPath())
@click.option("--event", help="The event that the run is for  [default: push, else workflow_dispatch, else the first]")
@click.option("--repository", metavar="REPO", help="As in github.com/acme/app  [default: that around FILE]")
@click.option("--ref", help="A branch, or refs/tags/TAG  [default: what is checked out]")
@click.option("--submitter", metavar="NAME", help="The member that submits it, or its peer id  [default: this machine]")
@config_option
@click.pass_context
def check(context: click.Context, /, as_json: bool, config: Path | None, **given: Any) -> None:
    """Say which jobs of FILE this machine's policy allows, and why not the others.

    Exits with 1 where one is refused. Needs no daemon: it judges by the settings. Whether a machine has the labels of a
    job, `coterie workflow explain` says once there is a run.
    """
    from coterie.cli.admin.policy_check import judge_file
    from coterie.settings.settings import load_settings

    judged = judge_file(load_settings(config), **given)
    jobs = judged.jobs
    if as_json:
        listed = [{"id": job, "allowed": not why, "why": why} for job, why in jobs.items()]
        print_json({"schema": "coterie.policy-check/1", "jobs": listed, "registers": judged.registers})
    else:
        for job, why in jobs.items():
            sign = paint("✗", "red") if why else paint("✓", "green")
            show(f"{sign} {job}: {why or 'allowed'}")
        if judged.registers is not None:
            told = "registered here" if judged.registers else "left alone: `allow` does not name it"
            show(f"where the daemon finds it at {judged.place}, it is {told}")
    context.exit(EXIT_REFUSED if any(jobs.values()) else 0)


@policy.command("log", epilog="Example:  coterie policy log --since 7d")
@daemon_options
@click.option("--since", type=PastTime(), metavar="TIME", help="Like 2h, 7d or 2026-11-21.")
def log(socket: Path | None, as_json: bool, since: str | None) -> None:
    """Show whose jobs ran on this machine, from which repository, and which secrets they could read.

    The newest come first. Some 10,000 jobs are kept; what ran before a daemon kept them is not known.
    """
    client = client_of(socket)
    document = client.served_jobs(since or "")
    if as_json:
        print_json(document)
        return
    names, told = text_alone(peer_names(client.members())), text_alone(document)
    if told["jobs"]:
        rows = [
            [
                _local_time(job["at"]),
                " for ".join(names.get(owner, short_peer(owner)) for owner in job["owners"]),
                " ".join(filter(None, (job["repository"], job["ref"]))),
                job["job"],
                short_run(job["run"]),
                ", ".join(job["secrets"]),
            ]
            for job in told["jobs"]
        ]
        print_table(["began", "submitter", "repository", "job", "run", "secrets"], rows)
    else:
        say("no job ran here")
    if (since or "") < told["kept_since"]:
        say(f"jobs are noted since {_local_time(told['kept_since'])}; what ran before is not known")


def _local_time(timestamp: str) -> str:
    return datetime.fromisoformat(timestamp).astimezone().strftime("%Y-%m-%d %H:%M:%S")
