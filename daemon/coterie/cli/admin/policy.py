"""`coterie policy`: check jobs against this machine's policy and show the audit log."""

import re
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any, Final

import click

from coterie.cli.lazy import CommandGroup
from coterie.cli.options import WorkflowPath, config_option, daemon_options, get_client, json_option, single_option
from coterie.cli.render.formatting import map_peer_names, shorten_peer_id, shorten_run_id
from coterie.cli.render.output import colorize, print_json, print_message, print_table, print_text
from coterie.cli.render.terminal_text import quote_exactly, sanitize_document
from coterie.formats.documents import ServedJobsDocument

EXIT_DENIED: Final = 1


class PastTime(click.ParamType[str, str]):
    """A relative time such as 30m, 2h or 7d, or a date, converted to RFC 3339 in UTC."""

    name = "time"

    def convert(self, value: str, param: click.Parameter | None, ctx: click.Context | None) -> str:
        from coterie.formats.quantities import parse_duration_s

        ago = re.fullmatch(r"([\d.]+ ?[a-zA-Z]+ ?)+", value.strip().removesuffix(" ago"))
        try:
            if ago:
                at = datetime.now(UTC) - timedelta(seconds=parse_duration_s(ago[0]))
            else:
                at = datetime.fromisoformat(value).astimezone(UTC)
        except (ValueError, OverflowError):
            self.fail(
                f"invalid time {value!r}; expected a value like 30m, 2h, 7d, 2026-11-21 or 2026-11-21T14:30", param, ctx
            )
        return f"{at:%Y-%m-%dT%H:%M:%S}.{at.microsecond // 1000:03}Z"


@click.group("policy", cls=CommandGroup)
def policy() -> None:
    """Check jobs against this machine's policy, and show the audit log.

    The `policy` setting controls which jobs this machine accepts; see `coterie config policy`.
    """


@policy.command("check", epilog="Example:  coterie policy check ci.yml --ref main --submitter laptop")
@json_option
@click.argument("file", type=WorkflowPath())
@single_option("--event", help="Triggering event  [default: push, else workflow_dispatch, else the first]")
@single_option("--repository", metavar="REPO", help="Such as github.com/acme/app  [default: FILE's repository]")
@single_option("--ref", help="Branch name or refs/tags/TAG  [default: the checked-out ref]")
@click.option("--submitter", metavar="NAME", help="Name or peer ID of the submitter  [default: this machine]")
@config_option
@click.pass_context
def check(context: click.Context, /, as_json: bool, config: Path | None, **options: Any) -> None:
    """Show which jobs in FILE this machine's policy allows or denies, and why.

    Exits with 1 if any job is denied. Reads the settings and does not need a daemon. To see whether any machine has a
    job's labels, use `coterie explain` on a run.
    """
    from coterie.cli.admin.policy_check import check_workflow_file
    from coterie.settings.settings import load_settings

    result = check_workflow_file(load_settings(config), **options)
    jobs = result.jobs
    if as_json:
        job_documents = [{"id": job, "allowed": not reason, "why": reason} for job, reason in jobs.items()]
        print_json({"schema": "coterie.policy-check/1", "jobs": job_documents, "registers": result.registers})
    else:
        for job, reason in jobs.items():
            symbol = colorize("✗", "red") if reason else colorize("✓", "green")
            print_text(f"{symbol} {job}: {reason or 'allowed'}")
        if result.registers is not None:
            outcome = "registered" if result.registers else "ignored, because `allow` does not list it"
            print_text(f"if the daemon discovers this workflow at {result.location}, it will be {outcome}")
    context.exit(EXIT_DENIED if any(jobs.values()) else 0)


@policy.command("log", epilog="Example:  coterie policy log --since 7d")
@daemon_options
@click.option(
    "--since", type=PastTime(), metavar="TIME", help="Show jobs since this time, such as 2h, 7d or 2026-11-21."
)
def log(socket: Path | None, as_json: bool, since: str | None) -> None:
    """Show the jobs that ran on this machine, with their submitters, repositories and secrets.

    The newest job is listed first. About 10,000 jobs are retained. Jobs that ran before the audit log existed are not
    included. A second table lists the shells, commands and retries in paused jobs.
    """
    client = get_client(socket)
    audit_log: ServedJobsDocument = client.get("/v1/policy/log", since=since or "")
    if as_json:
        print_json(audit_log)
        return
    names = sanitize_document(map_peer_names(client.members()))
    if audit_log["jobs"]:
        rows = [
            [
                _format_local_time(job["at"]),
                " for ".join(names.get(owner, shorten_peer_id(owner)) for owner in job["owners"]),
                " ".join(filter(None, (job["repository"], job["ref"]))),
                job["job"],
                shorten_run_id(job["run"]),
                ", ".join(job["secrets"]),
            ]
            for job in audit_log["jobs"]
        ]
        _print_records(["started", "submitter", "repository", "job", "run", "secrets"], rows)
    else:
        print_message("no jobs have run on this machine")
    if shells := audit_log["shells"]:
        rows = [
            [
                _format_local_time(shell["at"]),
                names.get(shell["member"], shorten_peer_id(shell["member"])),
                shell["job"],
                shorten_run_id(shell["run"]),
                shell["action"],
            ]
            for shell in shells
        ]
        print_text("")
        _print_records(["attached", "machine", "job", "run", "action"], rows)
    if (since or "") < audit_log["kept_since"]:
        print_message(
            f"the audit log starts at {_format_local_time(audit_log['kept_since'])}; earlier jobs are not recorded"
        )


def _print_records(headings: list[str], rows: list[list[str]]) -> None:
    print_table(headings, [[cell and quote_exactly(cell) for cell in row] for row in rows])


def _format_local_time(timestamp: str) -> str:
    return datetime.fromisoformat(timestamp).astimezone().strftime("%Y-%m-%d %H:%M:%S")
