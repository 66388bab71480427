"""`coterie secret` and `coterie variable`: manage this machine's own values and the shared ones."""

import shlex
import sys
from collections.abc import Mapping
from pathlib import Path

import click

from coterie.cli.cluster.secret_scopes import (
    format_repository,
    format_scope,
    format_scope_options,
    format_sharing,
    parse_scope,
    report_matches,
    resolve_repository_name,
    warn_about_clone,
    warn_about_overriding_values,
    warn_about_registrations,
    warn_about_shared_value,
    warn_repository_access,
)
from coterie.cli.lazy import CommandGroup
from coterie.cli.options import (
    AdvisedCommand,
    daemon_options,
    get_client,
    repository_option,
    single_option,
    text_argument,
)
from coterie.cli.render.formatting import format_age
from coterie.cli.render.output import colorize, print_json, print_message, print_table
from coterie.cli.workflow.secret_options import SecretsAndVariables, prompt_secret, warn_unset_secrets
from coterie.client.calls.client import Client, ValueKind
from coterie.client.calls.connection import quote_segment
from coterie.client.stored_values import filter_by_repository
from coterie.formats.documents import ValueDocument, ValuesDocument
from coterie.system.input_files import STDIN
from coterie_protocols.errors import UserError
from coterie_protocols.workflow.secrets.secret_validation import (
    DEPENDABOT_SCOPE,
    FORGE_TOKEN_NAMES,
    VALUE_BYTES_MAX,
    validate_name,
)

SECRET_ARGUMENT_ERROR = (
    "do not pass a secret as an argument: it would appear in the shell history and the process list",
    "`coterie secret set NAME` prompts for the value, or reads it from --file or stdin: coterie secret set NAME < FILE",
)
"""The error for a secret passed as an argument. It must not echo the value."""

environment_option = single_option(
    "--environment", "-e", default="", metavar="ENV", help="Apply only to jobs that use this environment."
)
sharing_option = click.option(
    "--shared/--local",
    default=None,
    help="Apply to the whole coterie, or only to runs that this machine starts  "
    "[default: shared for an added repository or if already shared]",
)
dependabot_option = click.option(
    "--dependabot", is_flag=True, help="Apply only to Dependabot's runs, which get no other secrets."
)
VALUE_CHARS_SHOWN = 60


@click.group("secret", cls=CommandGroup)
def secret() -> None:
    """Set, list and remove secrets.

    A run carries only the secrets that its workflow references, encrypted for the machines that can run it. Secrets are
    masked in logs.
    """


@click.group("variable", cls=CommandGroup)
def variable() -> None:
    """Set, list and remove variables (the `vars` context)."""


@secret.command(
    "set",
    cls=AdvisedCommand,
    advice=SECRET_ARGUMENT_ERROR,
    epilog="""\b
Example:   coterie secret set TOKEN                              prompts for the value
           coterie secret set DEPLOY_KEY < ~/.ssh/id_deploy
           coterie secret set TOKEN --repository github.com/acme/app
           coterie secret set TOKEN --repository 'acme/*'
""",
)
@daemon_options
@environment_option
@repository_option
@sharing_option
@dependabot_option
@click.option("--public", is_flag=True, help="With a pattern, apply to public repositories too.")
@click.option(
    "--file", type=click.Path(path_type=Path), metavar="FILE", help="Read the value from FILE; use - for stdin."
)
@text_argument("name")
def set_secret(
    socket: Path | None,
    as_json: bool,
    environment: str,
    repository: str | None,
    shared: bool | None,
    dependabot: bool,
    public: bool,
    file: Path | None,
    name: str,
) -> None:
    """Set the secret NAME from a file, stdin or a hidden prompt."""
    if "=" in name:
        raise UserError(*SECRET_ARGUMENT_ERROR)
    environment, client = _select_scope(environment, dependabot), get_client(socket)
    if scope := parse_scope(client, repository):  # Reject an invalid repository before prompting for the value.
        resolve_repository_name(client, scope)
    document = client.set_value("secret", name, environment, _read_value(name, file), scope, shared, public)
    _report_value(client, "secret", document, as_json)


@variable.command(
    "set",
    cls=AdvisedCommand,
    advice=(
        "too many arguments: quote a value that contains spaces",
        "for example: coterie variable set GREETING 'good morning'",
    ),
    epilog="Example:  coterie variable set REGION eu-west --environment prod",
)
@daemon_options
@environment_option
@repository_option
@click.option(
    "--file", type=click.Path(path_type=Path), metavar="FILE", help="Read the value from FILE; use - for stdin."
)
@sharing_option
@text_argument("name")
@click.argument("value", required=False)
def set_variable(
    socket: Path | None,
    as_json: bool,
    environment: str,
    repository: str | None,
    shared: bool | None,
    file: Path | None,
    name: str,
    value: str | None,
) -> None:
    """Set the variable NAME to VALUE, or to the contents of a file or stdin. NAME=VALUE is also accepted."""
    if value is None and "=" in name:
        name, _, value = name.partition("=")
    if value is not None and file is not None:
        raise UserError("VALUE and --file cannot be used together", "pass only one of them")
    client = get_client(socket)
    scope, value = parse_scope(client, repository), _read_value(name, file) if value is None else value
    _report_value(client, "variable", client.set_value("variable", name, environment, value, scope, shared), as_json)


def _select_scope(environment: str, dependabot: bool) -> str:
    if dependabot and environment:
        raise UserError("--dependabot and --environment cannot be used together", "pass only one of them")
    return DEPENDABOT_SCOPE if dependabot else environment


def _report_value(client: Client, kind: ValueKind, document: ValueDocument, as_json: bool) -> None:
    if as_json:
        print_json(document)
        return
    print_message(f"{colorize('✓', 'green', sys.stderr)} {kind} {document['name']}{format_scope(document)} is set")
    report_matches(client, document)
    if document["matches"]:
        warn_about_overriding_values(client.list_values(kind)["values"], document)
    if document["environment"] == DEPENDABOT_SCOPE:
        print_message("  shared: Dependabot's runs use it, so the dependencies that they update can read it")
    elif document["is_shared"]:
        print_message("  shared: every run that starts from now on uses it, on any machine")
    else:
        options = format_scope_options(document["environment"], document["repository"])
        print_message(
            "  local: only runs that this machine starts use it; to share it: "
            f"coterie {kind} share {document['name']}{options}"
        )
        warn_about_registrations(client, document["repository"])
        warn_about_clone(client, document["repository"])
        warn_about_shared_value(client.list_values(kind)["values"], document)
    if kind == "secret":
        warn_repository_access(client, document)


def _read_value(name: str, file: Path | None) -> str:
    """Read a value from `file`, stdin or a prompt, and strip the trailing newline that editors and `echo` add."""
    name, file = validate_name(name), None if file == STDIN else file
    if file is None and sys.stdin.isatty():
        return prompt_secret(name)
    try:
        if file is None:
            data = sys.stdin.buffer.read(VALUE_BYTES_MAX + 3)
        else:
            with file.open("rb") as stream:
                data = stream.read(VALUE_BYTES_MAX + 3)
        return data.decode("utf-8-sig").removesuffix("\n").removesuffix("\r")
    except OSError as error:
        raise UserError(
            f"cannot read {file}: {error.strerror}", "pass a readable file that contains the value"
        ) from None
    except UnicodeDecodeError:
        raise UserError(
            f"the value of {name} is not valid UTF-8", "encode it as base64, and decode it in a step"
        ) from None


def _remove_value(
    kind: ValueKind,
    socket: Path | None,
    as_json: bool,
    environment: str,
    repository: str | None,
    shared: bool | None,
    name: str,
) -> None:
    client = get_client(socket)
    previous = client.list_values(kind)["values"]
    document: ValuesDocument = client.delete(
        f"/v1/{kind}s/{quote_segment(name)}",
        environment=environment,
        repository=parse_scope(client, repository),
        shared=shared,
    )
    if as_json:
        print_json(document)
        return
    print_message(f"{colorize('✓', 'green', sys.stderr)} removed {kind} {validate_name(name)}")
    removed = [entry for entry in previous if entry not in document["values"]]
    if any(entry["is_shared"] for entry in removed):
        print_message("  it was shared, so it is removed on all machines")
    else:
        warn_about_registrations(client, removed[0]["repository"] if removed else "")


@secret.command("share", epilog="Example:  coterie secret share DEPLOY_KEY --repository github.com/acme/app")
@daemon_options
@environment_option
@repository_option
@text_argument("name")
def share_secret(socket: Path | None, as_json: bool, environment: str, repository: str | None, name: str) -> None:
    """Share the local secret NAME with the coterie. Every machine that runs jobs can then decrypt it."""
    client = get_client(socket)
    document = client.share_value("secret", name, environment, parse_scope(client, repository))
    _report_value(client, "secret", document, as_json)


@variable.command("share", epilog="Example:  coterie variable share REGION")
@daemon_options
@environment_option
@repository_option
@text_argument("name")
def share_variable(socket: Path | None, as_json: bool, environment: str, repository: str | None, name: str) -> None:
    """Share the local variable NAME with the coterie. Every machine can then read it."""
    client = get_client(socket)
    document = client.share_value("variable", name, environment, parse_scope(client, repository))
    _report_value(client, "variable", document, as_json)


@secret.command("list", epilog="Example:  coterie secret list --json | jq -r '.values[].name'")
@daemon_options
@repository_option
def list_secrets(socket: Path | None, as_json: bool, repository: str | None) -> None:
    """List the local and the shared secrets, without their values."""
    list_values("secret", socket, as_json, repository)


@variable.command("list", epilog="Example:  coterie variable list")
@daemon_options
@repository_option
def list_variables(socket: Path | None, as_json: bool, repository: str | None) -> None:
    """List the local and the shared variables."""
    list_values("variable", socket, as_json, repository)


@secret.command("remove", epilog="Example:  coterie secret remove DEPLOY_KEY")
@daemon_options
@environment_option
@repository_option
@sharing_option
@dependabot_option
@text_argument("name")
def remove_secret(
    socket: Path | None,
    as_json: bool,
    environment: str,
    repository: str | None,
    shared: bool | None,
    dependabot: bool,
    name: str,
) -> None:
    """Remove the secret NAME.

    Without --repository, removes the secret that applies to all repositories. Runs that are already submitted keep
    their copy of a local secret.
    """
    _remove_value("secret", socket, as_json, _select_scope(environment, dependabot), repository, shared, name)


@variable.command("remove", epilog="Example:  coterie variable remove REGION --environment prod")
@daemon_options
@environment_option
@repository_option
@sharing_option
@text_argument("name")
def remove_variable(
    socket: Path | None, as_json: bool, environment: str, repository: str | None, shared: bool | None, name: str
) -> None:
    """Remove the variable NAME.

    Without --repository, removes the variable that applies to all repositories.
    """
    _remove_value("variable", socket, as_json, environment, repository, shared, name)


def list_values(kind: ValueKind, socket: Path | None, as_json: bool, repository: str | None) -> None:
    """Print the stored secrets or variables, optionally only those of one repository and of its patterns."""
    client = get_client(socket)
    document = client.list_values(kind)
    if repository is not None:
        repositories = {entry["repository"] for entry in document["values"]} - {""}
        is_listed = repository in repositories
        name = repository if is_listed else resolve_repository_name(client, parse_scope(client, repository))
        document["values"] = [entry for entry in document["values"] if name in (entry["repository"], *entry["matches"])]
    if as_json:
        print_json(document)
        return
    values = document["values"]
    if not values:
        scope, option = (" for this repository", f" --repository {shlex.quote(repository)}") if repository else ("", "")
        print_message(f"no {kind}s{scope}; set one with: coterie {kind} set NAME{option}")
        return
    rows = [
        [
            entry["name"],
            entry["environment"] or "(all jobs)",
            *_format_value_cells(entry),
            format_age(entry["updated_at"]),
            format_repository(entry),
            format_sharing(entry),
        ]
        for entry in values
    ]
    print_table(
        ["name", "environment", *(["value"] if kind == "variable" else []), "updated", "repository", "kind"], rows
    )


def _format_value_cells(value: ValueDocument) -> list[str]:
    """Return a variable's value as a one-line table cell, or no cell for a secret."""
    if value["value"] is None:
        return []
    first, newline, _ = value["value"].partition("\n")
    return [f"{first[:VALUE_CHARS_SHOWN]}…" if newline or len(first) > VALUE_CHARS_SHOWN else first]


def load_workflow_variables(
    client: Client, directory: Path, workflow: str, supplied: SecretsAndVariables
) -> tuple[Mapping[str, str], tuple[str, ...]]:
    """Return the variables for all jobs of a workflow in `directory`, and the names of its repository.

    The names are empty unless a secret, variable or environment is bound to a repository. Also warn about secrets that
    the workflow reads but that are not set.
    """
    from coterie.source.git.repository_names import (
        find_repository_names,  # Not needed by the commands in this module.
    )
    from coterie_protocols.workflow.secrets.secret_usage import find_secret_usage, list_unset_secrets

    secrets = client.list_values("secret")["values"]
    variables = client.list_values("variable")["values"]
    names = find_repository_names(directory)
    available = (*supplied.secrets, *(entry["name"] for entry in filter_by_repository(secrets, names)))
    referenced = find_secret_usage([workflow]).secrets
    host_type = find_host_type(client, directory) if referenced & FORGE_TOKEN_NAMES else ""  # saves a request
    missing = list_unset_secrets(referenced, available, host_type)
    warn_unset_secrets(missing, "coterie secret set ", _build_secret_hints(workflow) if missing else {})
    return {
        entry["name"]: entry["value"] or ""
        for entry in filter_by_repository(variables, names)
        if not entry["environment"]
    }, names


def find_host_type(client: Client, directory: Path) -> str:
    """Return the kind of server that hosts the recorded repository of `directory`, or "" if it has none."""
    from coterie.source.git.repository_names import find_repository_names

    names, recorded = set(find_repository_names(directory)), client.repositories()["repositories"]
    hosted = (entry for entry in recorded if entry["host_type"] != "directory")
    return next((entry["host_type"] for entry in hosted if names.intersection(entry["bound_names"])), "")


def _build_secret_hints(workflow: str) -> Mapping[str, str]:
    """Return hints that suggest limiting a secret to an environment, if every job that reads it uses one."""
    from coterie_protocols.workflow.secrets.secret_usage import find_environments_by_secret

    prefix = "; to limit it to the job's environment: coterie secret set"
    return {
        secret: f"{prefix} {secret} -e {' or '.join(map(shlex.quote, sorted(names)))}"
        for secret, names in find_environments_by_secret(workflow).items()
        if names
    }
