"""`coterie environment`: protection rules for deployment environments."""

import shlex
import sys
from collections.abc import Mapping
from pathlib import Path

import click

from coterie.cli.cluster.secret_scopes import (
    find_added_origin,
    format_repository,
    format_scope_options,
    format_sharing,
    is_added,
    list_environment_rules,
    parse_scope,
    report_matches,
    resolve_repository_name,
    warn_about_clone,
    warn_about_closed_environments,
    warn_about_other_pollers,
    warn_about_overriding_rules,
    warn_about_registrations,
    warn_about_remaining_secrets,
    warn_about_unprotected_secrets,
)
from coterie.cli.cluster.secrets import sharing_option
from coterie.cli.lazy import CommandGroup
from coterie.cli.options import (
    AdvisedCommand,
    daemon_options,
    get_client,
    repository_option,
    text_argument,
)
from coterie.cli.render.formatting import map_peer_names, shorten_peer_id
from coterie.cli.render.output import colorize, print_json, print_message, print_table
from coterie.cli.render.terminal_text import flatten_line
from coterie.client.calls.client import Client
from coterie.client.calls.connection import quote_segment
from coterie.formats.documents import EnvironmentDocument, EnvironmentsDocument
from coterie_protocols.clock.people import name_forge_approver
from coterie_protocols.errors import UserError
from coterie_protocols.workflow.secrets.secret_validation import validate_environment

_RULE_KEYS = ("branches", "tags", "approvers", "protected", "prevent_self_review")


@click.group("environment", cls=CommandGroup)
def environment() -> None:
    """Manage branch and approval rules for deployment environments.

    Shared rules apply to all runs in the coterie. Local rules apply to the runs that this machine starts. Any run can
    use an environment that has no rules.
    """


@environment.command(
    "set",
    cls=AdvisedCommand,
    advice=("expected only one environment name", "use --branch PATTERN or --approver MACHINE for the rules"),
    epilog="""\b
Example:   coterie environment set production --branch main --tag 'v*' --protected
           coterie environment set production --branch main --approver desk --approver @acme/ops
""",
)
@daemon_options
@repository_option
@sharing_option
@click.option("--branch", "branches", multiple=True, metavar="PATTERN", help="Allow matching branches (repeatable).")
@click.option("--tag", "tags", multiple=True, metavar="PATTERN", help="Allow matching tags (repeatable).")
@click.option(
    "--approver",
    "approvers",
    multiple=True,
    metavar="NAME",
    help="Require approval from the machine NAME, or from the forge's @LOGIN or @ORGANIZATION/TEAM. "
    "If repeated, any one of them can approve.",
)
@click.option("--prevent-self-review", is_flag=True, help="Let nobody approve a run that they started or pushed.")
@click.option(
    "--protected/--no-protected",
    default=None,
    help="Start its jobs at most once, and give its shared secrets only to pushed commits or approved jobs. "
    "The default for added repositories.",
)
@text_argument("name")
def set_(
    socket: Path | None,
    as_json: bool,
    repository: str | None,
    shared: bool | None,
    branches: tuple[str, ...],
    tags: tuple[str, ...],
    approvers: tuple[str, ...],
    prevent_self_review: bool,
    protected: bool | None,
    name: str,
) -> None:
    """Set the rules of the environment NAME, replacing any existing rules.

    With --branch or --tag, jobs on any other branch or tag fail and cannot read the environment's secrets and
    variables. PATTERN uses the GitHub Actions filter syntax; pull requests match `refs/pull/*/merge`.

    If --repository is the directory of a clone of an added repository, the rules are also shared for that repository,
    unless it has other shared rules or --local is given.
    """
    for option, values in (("--branch", branches), ("--tag", tags), ("--approver", approvers)):
        if not all(map(str.strip, values)):
            raise UserError(f"{option} is empty", "give it a value, or omit the option")
    client = get_client(socket)
    scope = parse_scope(client, repository)
    rules = {
        "repository": scope,
        "branches": branches,
        "tags": tags,
        "approvers": approvers,
        "protected": protected,
        "prevent_self_review": prevent_self_review,
    }
    body = rules if shared is None else {**rules, "shared": shared}
    path = f"/v1/environments/{quote_segment(name)}"
    origin = _find_origin_to_protect(client, name, scope, rules) if shared is None else ""
    if origin:
        origin_rules: EnvironmentDocument = client.put(path, {**rules, "repository": origin})
        if not as_json:
            _report_rules(client, origin_rules, as_json)
    document: EnvironmentDocument = client.put(path, body)
    if origin and not as_json:
        print_message(f"  the directory {document['repository']} has a local copy of these rules")
    else:
        _report_rules(client, document, as_json)


def _find_origin_to_protect(client: Client, name: str, directory: str, rules: Mapping[str, object]) -> str:
    """Return the added repository that also gets the `rules` for its clone `directory`, or "".

    Pushes ignore the rules of a directory. Rules that were shared independently of the directory are never replaced,
    because that could loosen them. Raise UserError if they lack a kind of restriction that `rules` has.
    """
    requested = _list_restrictions(rules)
    origin = find_added_origin(client, directory) if requested else ""
    if not origin:
        return ""
    current = {
        (entry["repository"], entry["is_shared"]): entry
        for entry in list_environment_rules(client)
        if entry["name"] == validate_environment(name) and not entry["is_orphaned"]
    }
    shared = current.get((origin, True)) or current.get(("", True))
    own = current.get((resolve_repository_name(client, directory), False))
    if shared is None or (own and _is_copy(own, shared) and "admin" in client.status()["roles"]):
        return origin
    if requested <= _list_restrictions(shared):
        return ""
    raise UserError(
        f"pushes to {origin} follow other shared rules for the environment {name}, not those of a clone's directory",
        f"to replace them, repeat this command with{format_scope_options('', origin)}; to restrict only the runs from "
        "this directory, add --local",
    )


def _list_restrictions(rules: Mapping[str, object]) -> set[str]:
    """Return the kinds of restrictions in an environment's rules."""
    return {"branches" if key == "tags" else key for key in _RULE_KEYS if rules.get(key)}


def _is_copy(one: Mapping[str, object], other: Mapping[str, object]) -> bool:
    return all(one.get(key) == other.get(key) for key in _RULE_KEYS)


@environment.command("share", epilog="Example:  coterie environment share production")
@daemon_options
@repository_option
@text_argument("name")
def share(socket: Path | None, as_json: bool, repository: str | None, name: str) -> None:
    """Share the local rules of the environment NAME, so that they apply to all runs in the coterie."""
    client = get_client(socket)
    path = f"/v1/environments/{quote_segment(name)}/share"
    document: EnvironmentDocument = client.post(path, repository=parse_scope(client, repository))
    _report_rules(client, document, as_json)


def _report_rules(client: Client, document: EnvironmentDocument, as_json: bool) -> None:
    if as_json:
        print_json(document)
        return
    refs, approver_names = _format_refs(document), _format_approvers(document, map_peer_names(client.members()))
    scope = f" of {document['repository']}" if document["repository"] else ""
    print_message(f"{colorize('✓', 'green', sys.stderr)} environment {document['name']}{scope} allows {refs}")
    report_matches(client, document)
    if approver_names:
        print_message(f"  its jobs require approval from {approver_names}")
    if document["protected"]:
        print_message("  protected: its jobs start at most once, and one at a time in their concurrency group")
    elif document["protected"] is None and not (document["matches"] or is_added(client, document["repository"])):
        print_message("  except in added repositories, a job can run twice after a machine failure")
        print_message("  to prevent that, repeat this command with --protected")
    for warning in document["warnings"]:
        print_message(f"  warning: {flatten_line(warning)}")
    warn_about_overriding_rules(client, document)
    warn_about_unprotected_secrets(client, document)
    warn_about_closed_environments(list_environment_rules(client), document["name"])
    if document["is_shared"]:
        print_message("  shared: the rules apply to all runs, on any machine")
        return
    command = (
        f"coterie environment share {shlex.quote(document['name'])}{format_scope_options('', document['repository'])}"
    )
    print_message(f"  local: the rules apply only to runs that this machine starts; to share them: {command}")
    warn_about_other_pollers(client, document["repository"])
    warn_about_registrations(client, document["repository"])
    warn_about_clone(client, document["repository"])


def _format_refs(environment: EnvironmentDocument) -> str:
    kinds = (("branch", "branches", environment["branches"]), ("tag", "tags", environment["tags"]))
    phrases = [
        f"the {plural if patterns[1:] else singular} {', '.join(patterns)}"
        for singular, plural, patterns in kinds
        if patterns
    ]
    return " and ".join(phrases) or "all branches and tags"


def _format_approvers(environment: EnvironmentDocument, names: dict[str, str]) -> str:
    listed = (name_forge_approver(item) or names.get(item, shorten_peer_id(item)) for item in environment["approvers"])
    return " or ".join(listed) + (" (no self-review)" if environment["prevent_self_review"] else "")


@environment.command("list", epilog="Example:  coterie environment list")
@daemon_options
def list_(socket: Path | None, as_json: bool) -> None:
    """List the environments that have local or shared rules."""
    client = get_client(socket)
    document = client.environments()
    if as_json:
        print_json(document)
        return
    if not document["environments"]:
        print_message("no environment has rules; add rules with: coterie environment set NAME --branch main")
        return
    members = client.members()
    names = map_peer_names(members)
    names |= {former["peer"]: f"{names[former['peer']]} (removed)" for former in members["former"]}
    rows = [
        [
            rules["name"],
            ", ".join(rules["branches"]) or ("(none)" if rules["tags"] else "(all)"),
            ", ".join(rules["tags"]) or ("(none)" if rules["branches"] else "(all)"),
            _format_approvers(rules, names) or "(none)",
            format_repository(rules),
            format_sharing(rules),
            {True: "yes", False: "no", None: "(default)"}[rules["protected"]],
        ]
        for rules in document["environments"]
    ]
    print_table(["environment", "branches", "tags", "approvers", "repository", "kind", "protected"], rows)
    warn_about_closed_environments(document["environments"])


@environment.command("remove", epilog="Example:  coterie environment remove production")
@daemon_options
@repository_option
@sharing_option
@text_argument("name")
def remove(socket: Path | None, as_json: bool, repository: str | None, shared: bool | None, name: str) -> None:
    """Remove the rules of the environment NAME, so that any branch can use it. Its secrets are kept."""
    client = get_client(socket)
    previous = client.environments()["environments"]
    path = f"/v1/environments/{quote_segment(name)}"
    scope = parse_scope(client, repository)
    document: EnvironmentsDocument = client.delete(path, repository=scope, shared=shared)
    if as_json:
        print_json(document)
        return
    print_message(f"{colorize('✓', 'green', sys.stderr)} removed the rules of environment {name}")
    origin = find_added_origin(client, scope)
    for rules in document["environments"] if origin else ():
        if (rules["name"], rules["repository"]) == (validate_environment(name), origin):
            command = f"coterie environment remove {shlex.quote(name)}{format_scope_options('', origin)}"
            print_message(f"  the {format_sharing(rules)} rules for {origin} remain; to remove them: {command}")
    remaining = [{**rules, "closes": ()} for rules in document["environments"]]  # a removal can change `closes`
    for rules in previous:
        if {**rules, "closes": ()} not in remaining:
            warn_about_remaining_secrets(client, rules)
