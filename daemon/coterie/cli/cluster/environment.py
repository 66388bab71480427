"""`coterie environment`: which branches and tags may use a deployment environment, and who has to approve."""

import sys
from pathlib import Path

import click

from coterie.cli.lazy import CommandGroup
from coterie.cli.options import (
    AdvisedCommand,
    client_of,
    daemon_options,
    given_repository,
    repository_option,
    text_argument,
)
from coterie.cli.render.formatting import peer_names, short_peer
from coterie.cli.render.output import paint, print_json, print_table, say
from coterie.formats.documents import EnvironmentDocument


@click.group("environment", cls=CommandGroup)
def environment() -> None:
    """Set which branches may use an `environment`, and who approves its jobs.

    The rules hold for runs that are submitted here, by hand or by a push to a watched repository. An environment
    without rules is open to all of them.
    """


@environment.command(
    "set",
    cls=AdvisedCommand,
    advice=("an environment takes one name", "a branch is --branch PATTERN, an approver --approver MEMBER"),
    epilog="""\b
Example:   coterie environment set production --branch main --tag 'v*'
           coterie environment set production --branch main --approver anna --approver bert
""",
)
@daemon_options
@repository_option
@click.option("--branch", "branches", multiple=True, metavar="PATTERN", help="Branches that may use it; may repeat.")
@click.option("--tag", "tags", multiple=True, metavar="PATTERN", help="Tags that may use it; may repeat.")
@click.option(
    "--approver",
    "approvers",
    multiple=True,
    metavar="MEMBER",
    help="A member, by name or id, that has to approve each job; one of several is enough.",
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
    """Set the rules of the environment NAME. They replace its earlier rules.

    With --branch or --tag, jobs of all other branches and tags fail, and never see its secrets and variables. PATTERN
    is as in the filters of GitHub Actions; a pull request is `refs/pull/*/merge`.
    """
    client = client_of(socket)
    rules = {"repository": given_repository(repository), "branches": branches, "tags": tags, "approvers": approvers}
    document = client.set_environment(name, rules)
    if as_json:
        print_json(document)
        return
    members = client.members()
    here = members["members"][0]["peer"]
    refs, who = _refs(document), _approvers(document, peer_names(members))
    of_it = f" of {document['repository']}" if document["repository"] else ""
    say(f"{paint('✓', 'green', sys.stderr)} the environment {document['name']}{of_it} is open to {refs}")
    if who:
        say(f"  its jobs wait for an approval by {who}")
    if any(each["registered_by"] == here for each in client.registrations()["registrations"]):
        say("  registered workflows keep their earlier rules; to update them:")
        say("  coterie repository watch DIRECTORY, or coterie workflow register FILE")


def _refs(environment: EnvironmentDocument) -> str:
    kinds = (("branch", "branches", environment["branches"]), ("tag", "tags", environment["tags"]))
    told = [f"the {many if each[1:] else one} {', '.join(each)}" for one, many, each in kinds if each]
    return " and ".join(told) or "all branches and tags"


def _approvers(environment: EnvironmentDocument, names: dict[str, str]) -> str:
    return " or ".join(names.get(peer, short_peer(peer)) for peer in environment["approvers"])


@environment.command("list", epilog="Example:  coterie environment list")
@daemon_options
def list_(socket: Path | None, as_json: bool) -> None:
    """List the environments that have rules here."""
    client = client_of(socket)
    document = client.environments()
    if as_json:
        print_json(document)
        return
    if not document["environments"]:
        say("no environment has rules; set some with: coterie environment set NAME --branch main")
        return
    names = peer_names(client.members())
    rows = [
        [
            each["name"],
            ", ".join(each["branches"]) or ("(none)" if each["tags"] else "(all)"),
            ", ".join(each["tags"]) or ("(none)" if each["branches"] else "(all)"),
            _approvers(each, names) or "(nobody)",
            each["repository"] or "(all)",
        ]
        for each in document["environments"]
    ]
    print_table(["environment", "branches", "tags", "approved by", "repository"], rows)


@environment.command("remove", epilog="Example:  coterie environment remove production")
@daemon_options
@repository_option
@text_argument("name")
def remove(socket: Path | None, as_json: bool, repository: str | None, name: str) -> None:
    """Remove the rules of the environment NAME: all branches may use it again. Its secrets stay."""
    document = client_of(socket).remove_environment(name, given_repository(repository))
    if as_json:
        print_json(document)
    else:
        say(f"{paint('✓', 'green', sys.stderr)} the environment {name} has no rules any more")
