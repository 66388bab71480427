"""Describes the scope of secrets and variables, and warns about who can read them."""

import os
import shlex
from collections.abc import Sequence
from pathlib import Path

from coterie.cli.options import parse_repository_option
from coterie.cli.render.output import print_message
from coterie.client.calls.client import Client
from coterie.formats.documents import EnvironmentDocument, ProtectionDocument, ValueDocument
from coterie.formats.humanize import format_names
from coterie_protocols.errors import UserError
from coterie_protocols.scheduling.repository_patterns import matches_pattern
from coterie_protocols.workflow.secrets.secret_validation import DEPENDABOT_SCOPE, BadValue
from coterie_protocols.workflow.secrets.value_scopes import contains_scope, is_pattern_scope

REGISTRATIONS_SHOWN_MAX = 5


def list_environment_rules(client: Client) -> list[EnvironmentDocument]:
    """Return the environments that have local or shared rules."""
    return client.environments()["environments"]


def fetch_protection(client: Client, environment: str, repository: str) -> ProtectionDocument:
    """Ask the daemon which rules protect the secrets of a scope."""
    document: ProtectionDocument = client.get("/v1/protection", environment=environment, repository=repository)
    return document


def find_added_name(client: Client, names: Sequence[str]) -> str:
    """Return the first of `names` whose values and rules the polled runs of an added repository use, or ""."""
    added = [entry for entry in client.repositories()["repositories"] if entry["mode"] == "added"]
    return next((name for name in names if any(name in entry["bound_names"] for entry in added)), "")


def is_added(client: Client, repository: str) -> bool:
    """Return whether the polled runs of an added repository use the values and rules for `repository`."""
    return bool(repository and find_added_name(client, (repository,)))


def find_added_origin(client: Client, repository: str) -> str:
    """Return the added repository of which the directory `repository` is a clone, or ""."""
    if not repository.startswith("/") or not os.path.isdir(repository) or is_added(client, repository):
        return ""
    from coterie.source.git.repository_names import find_repository_names

    return find_added_name(client, find_repository_names(Path(repository)))


def parse_scope(client: Client, option: str | None) -> str:
    """Parse --repository. A pattern without a host gets that of its owner's repositories. May raise UserError."""
    scope = parse_repository_option(option)
    owner = scope.rpartition("/")[0].lower()
    if not is_pattern_scope(scope) or owner == "localhost" or not set(owner).isdisjoint("/.:"):
        return scope
    names = (entry["repository"] for entry in client.repositories()["repositories"])
    hosts = sorted({name.rsplit("/", 2)[0] for name in names if name.split("/")[1:][-2:-1] == [owner]})
    if len(hosts) != 1:
        problem = f"{owner} has repositories on several hosts" if hosts else f"no repository of {owner} has been added"
        raise UserError(problem, f"include the host, as in '{next(iter(hosts), 'github.com')}/{scope}'")
    return f"{hosts[0]}/{scope}"


def report_matches(client: Client, entry: ValueDocument | EnvironmentDocument) -> None:
    """Name the repositories that a pattern selects or skips, and warn if a scope selects none."""
    scope = entry["repository"]
    matches = entry["matches"]
    if not scope or os.path.isdir(scope) or (entry["is_shared"] and not entry["is_pattern"]):
        return
    recorded = {name for item in client.repositories()["repositories"] for name in item["bound_names"]}
    selected = sorted(name for name in recorded if contains_scope(scope, name))
    if matches:
        print_message(f"  it applies to {format_names(matches)}, and to matching repositories that are added later")
    if entry["is_pattern"] and (skipped := [name for name in selected if name not in matches]):
        print_message(f"  it skips {format_names(skipped)}; for repositories that are not private, add --public")
    if not selected:
        print_message(f"  warning: {scope} matches no repository in `coterie repository list`")
        if any(name.startswith(f"{scope}/") for name in recorded):
            print_message(f"  for all repositories of that owner, use{format_scope_options('', f'{scope}/*')}")


def warn_about_overriding_values(values: Sequence[ValueDocument], value: ValueDocument) -> None:
    """Name the repositories in a pattern that have a value of their own, such as one that a migration imported."""
    others = (item for item in values if (item["name"], item["environment"]) == (value["name"], value["environment"]))
    if names := sorted({item["repository"] for item in others}.intersection(value["matches"])):
        print_message(f"  these repositories keep their own value: {format_names(names)}")


def warn_about_shared_value(values: Sequence[ValueDocument], local: ValueDocument) -> None:
    """Warn if a local value has not replaced the shared one with the same scope."""
    shared = (item for item in values if item["is_shared"] and item["name"] == local["name"])
    if format_scope(local) in map(format_scope, shared):
        print_message("  warning: the shared value stays, and takes precedence; to replace it, use --shared")


def resolve_repository_name(client: Client, repository: str) -> str:
    """Return the name under which the values for `repository` are listed. Raise BadValue if it names no repository.

    A short name, such as `shop`, is valid only if the repository is recorded under it.
    """
    from coterie.source.git.repository_names import normalize_repository_name

    try:
        return normalize_repository_name(repository)
    except BadValue:
        matches = [
            entry for entry in client.repositories()["repositories"] if repository in (entry["repository"], entry["id"])
        ]
        if not matches:
            raise
        entry = min(matches, key=lambda entry: entry["mode"] != "added")
        return next(iter(entry["bound_names"]), repository)


def warn_about_clone(client: Client, repository: str) -> None:
    """Warn if `repository` is a clone of an added repository, whose pushes ignore what is set for the directory."""
    if name := find_added_origin(client, repository):
        print_message(f"  warning: this applies to runs from this directory, but not to pushes to {name}")
        print_message(f"  for those, repeat this command with{format_scope_options('', name)}")


def warn_about_other_pollers(client: Client, repository: str) -> None:
    """Name the repositories whose pushes can escape the local rules for `repository`."""
    names = [
        entry["repository"]
        for entry in client.repositories()["repositories"]
        if len(entry["pollers"]) > 1
        and (repository in ("", *entry["bound_names"]) or matches_pattern(repository, entry["repository"]))
    ]
    if names:
        print_message(
            f"  warning: these repositories ignore the rules whenever another machine polls them: {', '.join(names)}"
        )


def format_scope(value: ValueDocument) -> str:
    environment = f" for environment {value['environment']}" if value["environment"] else ""
    return environment + (f" of {value['repository']}" if value["repository"] else "")


def format_scope_options(environment: str, repository: str) -> str:
    """Return the options that select a scope, each preceded by a space."""
    options = (("environment", environment), ("repository", repository))
    return "".join(f" --{option} {shlex.quote(value)}" for option, value in options if value)


def format_sharing(entry: ValueDocument | EnvironmentDocument) -> str:
    return "shared" if entry["is_shared"] else "local"


def format_repository(entry: ValueDocument | EnvironmentDocument) -> str:
    """Return the cell for an entry's repository in a table."""
    scope = entry["repository"] or "(all)"
    is_inactive = "*" in scope and not entry["is_pattern"]
    notes = {"removed": entry["is_orphaned"], "inactive": is_inactive, "public too": entry.get("includes_public")}
    return scope + "".join(f" ({note})" for note, applies in notes.items() if applies)


def warn_about_closed_environments(environments: Sequence[EnvironmentDocument], name: str | None = None) -> None:
    """Name the repositories that cannot use the environment `name`, or any environment."""
    for rules in environments:
        for repository in rules["closes"] if name in (None, rules["name"]) else ():
            print_message(
                f"  warning: {rules['name']} is closed in {repository}, because its rules were set under another "
                "repository ID or name; to open it, see: coterie doctor"
            )


def warn_about_registrations(client: Client, repository: str) -> None:
    """Name the workflows that this machine registered and that may hold its local values and rules for `repository`."""
    local_peer = client.members()["members"][0]["peer"]
    registrations = client.registrations()["registrations"]
    names = [item["name"] for item in registrations if item["registered_by"] == local_peer]
    if names and repository:
        unaffected = tuple(
            f"{entry['repository']}:"
            for entry in client.repositories()["repositories"]
            if repository not in (entry["bound_names"] or (repository,))
            and not matches_pattern(repository, entry["repository"])
        )
        names = [name for name in names if not name.startswith(unaffected)]
    if names:
        listed = ", ".join(names[:REGISTRATIONS_SHOWN_MAX]) + (", …" if len(names) > REGISTRATIONS_SHOWN_MAX else "")
        print_message(f"  registered workflows hold a copy of the previous local values and rules: {listed}")
        print_message(
            "  those of a repository are updated at its next poll; for others: coterie workflow register FILE"
        )


def warn_repository_access(client: Client, secret: ValueDocument) -> None:
    """Warn if runs of any repository can read a secret with this name."""
    if secret["environment"]:
        if secret in _list_open_secrets(client, secret["environment"]):
            _warn_branch_access(secret)
        warn_about_closed_environments(list_environment_rules(client), secret["environment"])
    if not secret["repository"]:
        print_message("  runs of any repository can read it; use --repository REPO to restrict it")
        return
    scopes = (DEPENDABOT_SCOPE,) if secret["environment"] == DEPENDABOT_SCOPE else ("", secret["environment"])
    for existing in client.list_values("secret")["values"]:
        if existing["name"] == secret["name"] and not existing["repository"] and existing["environment"] in scopes:
            option = format_scope_options(existing["environment"], "")
            print_message(
                "  other repositories can still read an older value; to remove it: coterie secret remove "
                f"{existing['name']}{option}"
            )


def _list_open_secrets(client: Client, environment: str) -> list[ValueDocument]:
    return [item["secret"] for item in fetch_protection(client, environment, "")["secrets"] if item["access"] == "open"]


def _warn_branch_access(secret: ValueDocument) -> None:
    command = f"coterie environment set {shlex.quote(secret['environment'])} --branch main"
    command += format_scope_options("", secret["repository"])
    command += " --shared" if secret["is_shared"] else ""
    print_message(f"  jobs of any branch can read it; to restrict it: {command}")


def warn_about_overriding_rules(client: Client, rules: EnvironmentDocument) -> None:
    """Name the repositories to which the rules for a pattern, or for all repositories, do not apply."""
    protection = fetch_protection(client, rules["name"], rules["repository"])
    repositories = protection["overriding_shared"] if rules["is_shared"] else protection["overriding_local"]
    if repositories:
        print_message(f"  these repositories keep their own rules for {rules['name']}: {', '.join(repositories)}")
        print_message("  to change those, repeat this command with --repository REPO")


def warn_about_unprotected_secrets(client: Client, rules: EnvironmentDocument) -> None:
    """Name the environment's secrets that no rules cover, since the user may have meant their repository."""
    for secret in _list_open_secrets(client, rules["name"]):
        if repository := secret["repository"]:
            print_message(
                f"  warning: no branch or approval rules apply to the secret {secret['name']} of {repository}"
            )
            _warn_branch_access(secret)


def warn_about_remaining_secrets(client: Client, removed: EnvironmentDocument) -> None:
    """Name the secrets to which the `removed` rules applied, what protects them now, and how to remove them."""
    for item in fetch_protection(client, removed["name"], removed["repository"])["secrets"]:
        entry = item["secret"]
        repository = item["repository"]
        print_message(f"  the {format_sharing(entry)} secret {entry['name']}{format_scope(entry)} remains")
        if item["access"] == "orphaned":
            print_message("    no run gets it, unless its repository comes back under the same ID")
        elif item["access"] == "closed":
            print_message(f"    the environment is closed in {repository}; see: coterie doctor")
        elif rules := item["rules"]:
            scope = rules["repository"] or "all repositories"
            print_message(f"    the {format_sharing(rules)} rules for {scope} apply; see: coterie environment list")
        else:
            scope = f"in {repository}" if repository else "in a repository without its own rules"
            print_message(f"    {scope}, trusted jobs of any branch can read it without approval")
        options = format_scope_options(entry["environment"], entry["repository"])
        print_message(f"    to remove it: coterie secret remove {entry['name']}{options} --{format_sharing(entry)}")
