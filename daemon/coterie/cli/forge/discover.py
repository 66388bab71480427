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
THERE: Final = {"yes": "yes", "disabled": "no", "unknown": "not told"}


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
    help="A user or organisation: acme, codeberg.org/acme, https://git.example.org/acme; repeatable"
    "  [default: those in the setting github, else you]",
)
@click.option("--once/--watch", default=True, help="Look once, or go on and tell what is new  [default: once]")
@click.option(
    "--interval",
    type=click.FloatRange(INTERVAL_MIN, 86_400),
    metavar="SECONDS",
    help="The time between two looks  [default: that of the setting github]",
)
@click.option("--disable-on-github", is_flag=True, help="Make the host leave alone what is allowed here. Asks first.")
@click.option("--yes", "-y", is_flag=True, help="Do not ask.")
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
    """Find the tagged workflows in all repositories of some owners.

    Says where each runs, whether this machine allows it (`allow` in the setting `policy`), and whether GitHub, Gitea or
    Forgejo runs it as well. Starts nothing, and needs no daemon.

    The token is that of GH_TOKEN or GITHUB_TOKEN, else of `gh auth token`. See docs/github.md for other hosts.
    """
    import trio

    from coterie.settings.settings import load_settings

    if not once and disable_on_github:
        refuse_options(["disable_on_github"], "a single look")
    if yes and not disable_on_github:
        refuse_options(["yes"], "--disable-on-github")
    settings = load_settings(config)
    shown = partial(_show, as_json=as_json, switches=disable_on_github, asks=not yes)
    return trio.run(_discover, settings, owners, None if once else interval or settings.github.interval_s, shown)


async def _discover(settings: "Settings", names: Sequence[str], interval: float | None, shown: Any) -> int:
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
        await shown(survey)
        while interval is not None:
            await trio.sleep(max(interval, INTERVAL_MIN))
            before = [str(account.problem) for account in survey.accounts]
            if await survey.look() or [str(account.problem) for account in survey.accounts] != before:
                await shown(survey)
    return next((account.problem.exit_code for account in survey.accounts if account.problem), 0)


async def _show(survey: "Survey", as_json: bool, switches: bool, asks: bool) -> None:
    if switches:
        await _disable(survey, asks)
    if as_json:
        print_json(_document(survey))
        return
    _print_problems(survey)
    if survey.workflows:
        _print_workflows(survey.workflows)
    elif not any(account.problem for account in survey.accounts):
        say("no workflow has a tag: see `coterie workflow tags --help`")


def _print_workflows(found: Sequence["Surveyed"]) -> None:
    from coterie.cli.workflow.tags import ROUTES
    from coterie_protocols.workflow.tags import BROKEN

    rows = []
    for each in found:
        tags, is_broken = each.workflow.tags, each.workflow.tags.why == BROKEN
        there = paint("yes, twice", "yellow") if each.runs_twice else THERE[each.there]
        rows.append(
            [
                each.repository,
                each.workflow.path.rpartition("/")[2],
                "nowhere" if is_broken else ROUTES[tags.route],
                ", ".join(f"{tag.name} (line {tag.line})" for tag in tags.tags),
                ("yes" if each.allowed else "no") if each.is_for_us else "",
                there if each.is_for_us else "",
            ]
        )
    print_table(["repository", "workflow", "tagged to run", "tags", "allowed here", "runs there"], rows, spare=["tags"])
    if twice := [each for each in found if each.runs_twice]:
        say(f"{len(twice)} run here and at their host, so twice: coterie github discover --disable-on-github")
    if closed := [each for each in found if each.is_for_us and not each.allowed]:
        say(f"{len(closed)} do not start here: `allow` in the setting `policy` names no {closed[0].repository.lower()}")


def _print_problems(survey: "Survey") -> None:
    from coterie_protocols.workflow.diagnostics import problem_line

    for account in survey.accounts:
        if account.problem:
            print_error(account.problem, as_json=False)
        for text in _problems(account):
            say(f"{paint('warning:', 'yellow', sys.stderr)} {text}")
    for each in survey.workflows:
        for problem in each.workflow.tags.warnings():
            say(problem_line(f"{each.repository}/{each.workflow.path}", problem))


def _problems(account: "Account") -> list[str]:
    """Names what could not be seen of an owner that was found."""
    scanner = account.scanner
    if scanner is None:
        return []
    listed = [
        f"{account.owner.host.name}/{found.repository.full_name}: {found.problem}"
        for found in scanner.found.values()
        if found.problem
    ]
    if scanner.unreadable:
        listed.append(f"{account.owner}: {scanner.unreadable} repositories cannot be shown")
    return listed if scanner.api.token else [*listed, f"{account.owner}: without a token only public repositories show"]


async def _disable(survey: "Survey", asks: bool) -> None:
    """Disables at their hosts what runs twice. Raises UserError where nobody can be asked."""
    twice = [each for each in survey.workflows if each.runs_twice]
    if not twice:
        say("nothing that is allowed here runs at its host too")
        return
    for each in twice:
        say(f"{each.repository}: {each.workflow.path}")
    if asks and not sys.stdin.isatty():
        raise UserError(f"{len(twice)} workflows would be disabled at their host", "repeat with --yes if that is meant")
    if asks and not click.confirm("Disable them there, so that they run here alone?", err=True):
        say("nothing was disabled")
        return
    for each in twice:
        await survey.disable_there(each)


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
                "repository": each.repository,
                "path": each.workflow.path,
                "branch": each.branch,
                "commit": each.commit,
                "allowed": each.allowed,
                "runs_there": each.there,
            }
            | tags_to_json(each.workflow.tags)
            for each in survey.workflows
        ],
    }
