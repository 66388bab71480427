"""`coterie github discover`."""

import os
import sys
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from coterie.cli.options import config_option, json_option, refuse_options
from coterie.cli.render.output import paint, print_error, print_json, print_table, say
from coterie_protocols.errors import UserError

if TYPE_CHECKING:
    from coterie.forge.survey import Account, Survey, Surveyed
    from coterie.settings.settings import Settings

INTERVAL_MIN: Final = 10.0
THERE: Final = {"yes": "yes", "disabled": "no", "unknown": "unknown"}


@click.command(
    "discover",
    epilog="""\b
Example:   coterie github discover --owner acme --owner https://git.example.org/team
           coterie github discover --json | jq -r '.workflows[] | select(.allowed) | .path'""",
)
@json_option
@click.option(
    "--owner",
    "owners",
    multiple=True,
    metavar="NAME",
    help=(
        "User or organization (repeatable): acme, codeberg.org/acme, https://git.example.org/acme  [default: the "
        "owners in the github setting, else your account]"
    ),
)
@click.option("--once/--watch", default=True, help="Scan once, or keep polling and report changes  [default: once]")
@click.option(
    "--interval",
    type=click.FloatRange(INTERVAL_MIN, 86_400),
    metavar="SECONDS",
    help="Polling interval  [default: from the github setting]",
)
@click.option("--disable-on-github", is_flag=True, help="Disable allowed workflows on their forge, after confirmation.")
@click.option("--yes", "-y", is_flag=True, help="Skip the confirmation prompt.")
@config_option
def discover(
    as_json: bool,
    owners: Sequence[str],
    once: bool,
    interval: float | None,
    disable_on_github: bool,
    yes: bool,
    config: Path | None,
) -> int:
    """Find tagged workflows in the owners' repositories.

    Shows where each workflow is tagged to run, whether this machine allows it (`allow` in the `policy` setting), and
    whether GitHub, Gitea or Forgejo also runs it. Starts no runs and does not need a daemon.

    The token is read from GH_TOKEN, GITHUB_TOKEN or `gh auth token`. See docs/github.md for other hosts.
    """
    import trio

    from coterie.settings.settings import load_settings

    if not once and disable_on_github:
        refuse_options(["disable_on_github"], "--once")
    if yes and not disable_on_github:
        refuse_options(["yes"], "--disable-on-github")
    settings = load_settings(config)
    report = partial(_show, as_json=as_json, disable=disable_on_github, confirm=not yes)
    return trio.run(_discover, settings, owners, None if once else interval or settings.github.interval_s, report)


async def _discover(settings: "Settings", names: Sequence[str], interval: float | None, report: Any) -> int:
    import trio

    from coterie.forge.api import http_client
    from coterie.forge.hosts import read_owner
    from coterie.forge.limits import FLOOR
    from coterie.forge.survey import Survey, own_account

    async with http_client() as http:
        owners = [read_owner(name, os.environ) for name in names or settings.github.owners]
        owners = owners or [await own_account(os.environ, http)]
        survey = Survey(owners, settings.policy.allow, os.environ, http, floor=0.0 if interval is None else FLOOR)
        await survey.look()
        await report(survey)
        while interval is not None:
            await trio.sleep(max(interval, INTERVAL_MIN))
            previous = [str(account.problem) for account in survey.accounts]
            if await survey.look() or [str(account.problem) for account in survey.accounts] != previous:
                await report(survey)
    return next((account.problem.exit_code for account in survey.accounts if account.problem), 0)


async def _show(survey: "Survey", as_json: bool, disable: bool, confirm: bool) -> None:
    if disable:
        await _disable(survey, confirm)
    if as_json:
        print_json(_document(survey))
        return
    _print_problems(survey)
    if survey.workflows:
        _print_workflows(survey.workflows)
    elif not any(account.problem for account in survey.accounts):
        say("no tagged workflows found; see `coterie workflow tags --help`")


def _print_workflows(workflows: Sequence["Surveyed"]) -> None:
    from coterie.cli.workflow.tags import ROUTES
    from coterie_protocols.workflow.tags import BROKEN

    rows = []
    for entry in workflows:
        tags, is_broken = entry.workflow.tags, entry.workflow.tags.why == BROKEN
        on_forge = paint("yes, twice", "yellow") if entry.runs_twice else THERE[entry.there]
        rows.append(
            [
                entry.repository,
                entry.workflow.path.rpartition("/")[2],
                "nowhere" if is_broken else ROUTES[tags.route],
                ", ".join(f"{tag.name} (line {tag.line})" for tag in tags.tags),
                ("yes" if entry.allowed else "no") if entry.is_for_us else "",
                on_forge if entry.is_for_us else "",
            ]
        )
    print_table(
        ["repository", "workflow", "tagged to run", "tags", "allowed here", "runs on forge"], rows, spare=["tags"]
    )
    if duplicated := [entry for entry in workflows if entry.runs_twice]:
        say(f"{len(duplicated)} run both here and on their forge; to fix: coterie github discover --disable-on-github")
    if denied := [entry for entry in workflows if entry.is_for_us and not entry.allowed]:
        say(
            f"{len(denied)} will not start here: `allow` in the `policy` setting does not list "
            f"{denied[0].repository.lower()}"
        )


def _print_problems(survey: "Survey") -> None:
    from coterie_protocols.workflow.diagnostics import problem_line

    for account in survey.accounts:
        if account.problem:
            print_error(account.problem, as_json=False)
        for text in _problems(account):
            say(f"{paint('warning:', 'yellow', sys.stderr)} {text}")
    for entry in survey.workflows:
        for problem in entry.workflow.tags.warnings():
            say(problem_line(f"{entry.repository}/{entry.workflow.path}", problem))


def _problems(account: "Account") -> list[str]:
    """List the problems found while scanning an owner's repositories."""
    scanner = account.scanner
    if scanner is None:
        return []
    warnings = [
        f"{account.owner.host.name}/{result.repository.full_name}: {result.problem}"
        for result in scanner.found.values()
        if result.problem
    ]
    if scanner.unreadable:
        warnings.append(f"{account.owner}: {scanner.unreadable} repositories could not be read")
    return (
        warnings
        if scanner.api.token
        else [*warnings, f"{account.owner}: no token, so only public repositories are visible"]
    )


async def _disable(survey: "Survey", confirm: bool) -> None:
    """Disable, on their forge, the workflows that run twice.

    Raise UserError if confirmation is required and stdin is not a terminal.
    """
    duplicated = [entry for entry in survey.workflows if entry.runs_twice]
    if not duplicated:
        say("no allowed workflow also runs on its forge")
        return
    for entry in duplicated:
        say(f"{entry.repository}: {entry.workflow.path}")
    if confirm and not sys.stdin.isatty():
        raise UserError(
            f"disabling {len(duplicated)} workflows on their forge requires confirmation", "pass --yes to confirm"
        )
    if confirm and not click.confirm("Disable them on the forge, so that they run only here?", err=True):
        say("nothing was disabled")
        return
    for entry in duplicated:
        await survey.disable_there(entry)


def _document(survey: "Survey") -> dict[str, object]:
    from coterie_protocols.workflow.tags import tags_to_json

    return {
        "schema": "coterie.discovery/1",
        "owners": [
            {
                "owner": str(account.owner),
                "repositories": len(account.scanner.found) if account.scanner else 0,
                "problem": account.problem.message if account.problem else "",
                "problems": _problems(account),
            }
            for account in survey.accounts
        ],
        "workflows": [
            {
                "repository": entry.repository,
                "path": entry.workflow.path,
                "branch": entry.branch,
                "commit": entry.commit,
                "allowed": entry.allowed,
                "runs_there": entry.there,
            }
            | tags_to_json(entry.workflow.tags)
            for entry in survey.workflows
        ],
    }
