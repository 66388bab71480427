"""`coterie github discover`."""

import os
import sys
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from coterie.cli.options import Seconds, config_option, json_option, reject_options
from coterie.cli.render.output import colorize, print_error, print_json, print_message, print_table
from coterie_protocols.errors import UserError

if TYPE_CHECKING:
    from coterie.forge.discovery.survey import Survey, SurveyedOwner, SurveyedWorkflow
    from coterie.settings.settings import Settings

INTERVAL_S_MIN: Final = 10.0
FORGE_STATE_LABELS: Final = {"yes": "yes", "disabled": "no", "unknown": "unknown"}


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
    type=Seconds(INTERVAL_S_MIN, 86_400),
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

    The token is read from GH_TOKEN, GITHUB_TOKEN or `gh auth token`. See docs/guides/repositories.md for other hosts.
    """
    import trio

    from coterie.settings.settings import load_settings

    if not once and disable_on_github:
        reject_options(["disable_on_github"], "--once")
    if yes and not disable_on_github:
        reject_options(["yes"], "--disable-on-github")
    settings = load_settings(config)
    report = partial(_report, as_json=as_json, disable=disable_on_github, confirm=not yes)
    return trio.run(_discover, settings, owners, None if once else interval or settings.github.interval_s, report)


async def _discover(settings: "Settings", names: Sequence[str], interval: float | None, report: Any) -> int:
    import trio

    from coterie.forge.client.api import http_client
    from coterie.forge.client.rate_limits import RESERVED_FRACTION
    from coterie.forge.discovery.survey import Survey, fetch_token_owner
    from coterie.forge.hosts import parse_owner

    async with http_client() as http:
        owners = [parse_owner(name, os.environ) for name in names or settings.github.owners]
        owners = owners or [await fetch_token_owner(os.environ, http)]
        survey = Survey(
            owners,
            settings.policy.allow,
            os.environ,
            http,
            reserved_fraction=0.0 if interval is None else RESERVED_FRACTION,
        )
        await survey.scan()
        await report(survey)
        while interval is not None:
            await trio.sleep(max(interval, INTERVAL_S_MIN))
            previous = [str(account.problem) for account in survey.accounts]
            if await survey.scan() or [str(account.problem) for account in survey.accounts] != previous:
                await report(survey)
    return next((account.problem.exit_code for account in survey.accounts if account.problem), 0)


async def _report(survey: "Survey", as_json: bool, disable: bool, confirm: bool) -> None:
    if disable:
        await _disable_duplicates(survey, confirm)
    if as_json:
        print_json(_build_document(survey))
        return
    _print_problems(survey)
    if survey.workflows:
        _print_workflows(survey.workflows)
    elif not any(account.problem for account in survey.accounts):
        print_message("no tagged workflows found; see `coterie workflow tags --help`")


def _print_workflows(workflows: Sequence["SurveyedWorkflow"]) -> None:
    from coterie.cli.workflow.tags import ROUTE_LABELS
    from coterie_protocols.workflow.syntax.tags import INVALID_WORKFLOW_REASON

    rows = []
    for entry in workflows:
        tags, is_broken = entry.workflow.tags, entry.workflow.tags.why == INVALID_WORKFLOW_REASON
        on_forge = colorize("yes, twice", "yellow") if entry.runs_twice else FORGE_STATE_LABELS[entry.forge_state]
        rows.append(
            [
                entry.repository,
                entry.workflow.path.rpartition("/")[2],
                "nowhere" if is_broken else ROUTE_LABELS[tags.route],
                ", ".join(f"{tag.name} (line {tag.line})" for tag in tags.tags),
                ("yes" if entry.allowed else "no") if entry.targets_coterie else "",
                on_forge if entry.targets_coterie else "",
            ]
        )
    print_table(
        ["repository", "workflow", "tagged to run", "tags", "allowed here", "runs on forge"], rows, spare=["tags"]
    )
    if duplicated := [entry for entry in workflows if entry.runs_twice]:
        print_message(
            f"{len(duplicated)} run both here and on their forge; to fix: coterie github discover --disable-on-github"
        )
    if denied := [entry for entry in workflows if entry.targets_coterie and not entry.allowed]:
        print_message(
            f"{len(denied)} will not start here: `allow` in the `policy` setting does not list "
            f"{denied[0].repository.lower()}"
        )


def _print_problems(survey: "Survey") -> None:
    from coterie_protocols.workflow.diagnostics import format_problem

    for account in survey.accounts:
        if account.problem:
            print_error(account.problem, as_json=False)
        for text in _list_warnings(account):
            print_message(f"{colorize('warning:', 'yellow', sys.stderr)} {text}")
    for entry in survey.workflows:
        for problem in entry.workflow.tags.collect_warnings():
            print_message(format_problem(f"{entry.repository}/{entry.workflow.path}", problem))


def _list_warnings(account: "SurveyedOwner") -> list[str]:
    """List the problems found while scanning an owner's repositories."""
    scanner = account.scanner
    if scanner is None:
        return []
    warnings = [
        f"{account.owner.host.name}/{result.repository.full_name}: {result.problem}"
        for result in scanner.results.values()
        if result.problem
    ]
    if scanner.unreadable:
        warnings.append(f"{account.owner}: {scanner.unreadable} repositories could not be read")
    return (
        warnings
        if scanner.api.token
        else [*warnings, f"{account.owner}: no token, so only public repositories are visible"]
    )


async def _disable_duplicates(survey: "Survey", confirm: bool) -> None:
    """Disable, on their forge, the workflows that run twice.

    Raise UserError if confirmation is required and stdin is not a terminal.
    """
    duplicated = [entry for entry in survey.workflows if entry.runs_twice]
    if not duplicated:
        print_message("no allowed workflow also runs on its forge")
        return
    for entry in duplicated:
        print_message(f"{entry.repository}: {entry.workflow.path}")
    print_message(
        "warning: the forge will no longer run these for pull requests, and the coterie does so only for an added "
        "repository or with `pull_requests: true` in the `github` setting"
    )
    if confirm and not sys.stdin.isatty():
        raise UserError(
            f"disabling {len(duplicated)} workflows on their forge requires confirmation", "pass --yes to confirm"
        )
    if confirm and not click.confirm("Disable them on the forge, so that they run only here?", err=True):
        print_message("nothing was disabled")
        return
    for entry in duplicated:
        await survey.disable_on_forge(entry)


def _build_document(survey: "Survey") -> dict[str, object]:
    from coterie_protocols.workflow.syntax.tags import tags_to_json

    return {
        "schema": "coterie.discovery/1",
        "owners": [
            {
                "owner": str(account.owner),
                "repositories": len(account.scanner.results) if account.scanner else 0,
                "problem": account.problem.message if account.problem else "",
                "problems": _list_warnings(account),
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
                "runs_there": entry.forge_state,
            }
            | tags_to_json(entry.workflow.tags)
            for entry in survey.workflows
        ],
    }
