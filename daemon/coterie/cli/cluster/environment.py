"""`coterie environment`: protection rules for deployment environments."""

import sys
from pathlib import Path

import click

from coterie.cli.lazy import CommandGroup
from coterie.cli.options import (
    AdvisedCommand,
    daemon_options,
    get_client,
    parse_repository_option,
    repository_option,
    text_argument,
)
from coterie.cli.render.formatting import map_peer_names, shorten_peer_id
from coterie.cli.render.output import colorize, print_json, print_message, print_table
from coterie.formats.documents import EnvironmentDocument


@click.group("environment", cls=CommandGroup)
def environment() -> None:
    """Manage branch and approval rules for deployment environments.

    The rules apply to runs submitted from this machine, manually or by a push to a watched repository. Any run can use
    an environment that has no rules.
    """


@environment.command(
    "set",
    cls=AdvisedCommand,
    advice=("expected only one environment name", "use --branch PATTERN or --approver MEMBER for the rules"),
    epilog="""\b
Example:   coterie environment set production --branch main --tag 'v*'
           coterie environment set production --branch main --approver anna --approver bert
""",
)
@daemon_options
@repository_option
@click.option("--branch", "branches", multiple=True, metavar="PATTERN", help="Allow matching branches (repeatable).")
@click.option("--tag", "tags", multiple=True, metavar="PATTERN", help="Allow matching tags (repeatable).")
@click.option(
    "--approver",
    "approvers",
    multiple=True,
    metavar="MEMBER",
    help="Require approval from this member, by name or ID. If repeated, any one of them can approve.",
)
@text_argument("name")
def set_(
    socket: Path | None,
    as_json: bool,
    repository: str | None,
    branches: tuple[str, ...],
    tags: tuple[str, ...],
    approvers: tuple[str, ...],
    name: str,
) -> None:
    """Set the rules of the environment NAME, replacing any existing rules.

    With --branch or --tag, jobs on any other branch or tag fail and cannot read the environment's secrets and
    variables. PATTERN uses the GitHub Actions filter syntax; pull requests match `refs/pull/*/merge`.
    """
    client = get_client(socket)
    rules = {
        "repository": parse_repository_option(repository),
        "branches": branches,
        "tags": tags,
        "approvers": approvers,
    }
    document = client.set_environment(name, rules)
    if as_json:
        print_json(document)
        return
    members = client.members()
    local_peer = members["members"][0]["peer"]
    refs, approver_names = _format_refs(document), _format_approvers(document, map_peer_names(members))
    scope = f" of {document['repository']}" if document["repository"] else ""
    print_message(f"{colorize('✓', 'green', sys.stderr)} environment {document['name']}{scope} allows {refs}")
    if approver_names:
        print_message(f"  its jobs require approval from {approver_names}")
    if any(registration["registered_by"] == local_peer for registration in client.registrations()["registrations"]):
        print_message("  registered workflows still use the previous rules; to update them:")
        print_message("  coterie repository watch DIRECTORY, or coterie workflow register FILE")


def _format_refs(environment: EnvironmentDocument) -> str:
    kinds = (("branch", "branches", environment["branches"]), ("tag", "tags", environment["tags"]))
    phrases = [
        f"the {plural if patterns[1:] else singular} {', '.join(patterns)}"
        for singular, plural, patterns in kinds
        if patterns
    ]
    return " and ".join(phrases) or "all branches and tags"


def _format_approvers(environment: EnvironmentDocument, names: dict[str, str]) -> str:
    return " or ".join(names.get(peer, shorten_peer_id(peer)) for peer in environment["approvers"])


@environment.command("list", epilog="Example:  coterie environment list")
@daemon_options
def list_(socket: Path | None, as_json: bool) -> None:
    """List the environments that have rules on this machine."""
    client = get_client(socket)
    document = client.environments()
    if as_json:
        print_json(document)
        return
    if not document["environments"]:
        print_message("no environment has rules; add rules with: coterie environment set NAME --branch main")
        return
    names = map_peer_names(client.members())
    rows = [
        [
            rules["name"],
            ", ".join(rules["branches"]) or ("(none)" if rules["tags"] else "(all)"),
            ", ".join(rules["tags"]) or ("(none)" if rules["branches"] else "(all)"),
            _format_approvers(rules, names) or "(none)",
            rules["repository"] or "(all)",
        ]
        for rules in document["environments"]
    ]
    print_table(["environment", "branches", "tags", "approvers", "repository"], rows)


@environment.command("remove", epilog="Example:  coterie environment remove production")
@daemon_options
@repository_option
@text_argument("name")
def remove(socket: Path | None, as_json: bool, repository: str | None, name: str) -> None:
    """Remove the rules of the environment NAME, so that any branch can use it. Its secrets are kept."""
    document = get_client(socket).remove_environment(name, parse_repository_option(repository))
    if as_json:
        print_json(document)
    else:
        print_message(f"{colorize('✓', 'green', sys.stderr)} removed the rules of environment {name}")
