"""`coterie secret` and `coterie variable`: what the user keeps on this machine, and what of it a run takes along."""

import shlex
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Literal, TypeVar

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
from coterie.cli.render.formatting import age
from coterie.cli.render.output import paint, print_json, print_table, say
from coterie.cli.workflow.secret_options import GivenValues, ask_secret, warn_of_unset
from coterie.cli.workflow.targets import HTTP_NOT_FOUND
from coterie.client.calls.client import Client, Refused, ValueKind
from coterie.formats.documents import EnvironmentDocument, ValueDocument
from coterie.system.given_file import STDIN
from coterie_protocols.errors import UserError
from coterie_protocols.workflow.value_names import TOKEN_NAME, VALUE_BYTES_MAX, checked_name

Scoped = TypeVar("Scoped", ValueDocument, EnvironmentDocument)
Kind = Literal["secret", "variable"]
NO_ARGUMENT = (
    "the value of a secret is no argument: the shell's history and the list of processes would show it",
    "coterie secret set NAME asks for it, or reads it from standard input or --file: coterie secret set NAME < FILE",
)
"""The answer to a secret that is typed as an argument, without repeating it."""

environment_option = click.option(
    "--environment", "-e", default="", metavar="ENV", help="Only for jobs with this `environment`."
)
VALUE_CHARS_SHOWN = 60


@click.group("secret", cls=CommandGroup)
def secret() -> None:
    """Set, list and remove the secrets of runs.

    A run takes along those that its workflow names, sealed for the members that may run it. Logs never show them.
    """


@click.group("variable", cls=CommandGroup)
def variable() -> None:
    """Set, list and remove variables: the `vars` context of runs."""


@secret.command(
    "set",
    cls=AdvisedCommand,
    advice=NO_ARGUMENT,
    epilog="""\b
Example:   coterie secret set TOKEN                              asks for the value
           coterie secret set DEPLOY_KEY < ~/.ssh/id_deploy
           coterie secret set TOKEN --repository github.com/acme/app
""",
)
@daemon_options
@environment_option
@repository_option
@click.option("--file", type=click.Path(path_type=Path), metavar="FILE", help="Take the value from FILE; - is stdin.")
@text_argument("name")
def set_secret(
    socket: Path | None, as_json: bool, environment: str, repository: str | None, file: Path | None, name: str
) -> None:
    """Set the secret NAME, from FILE, from stdin, or as typed at the terminal without being shown."""
    if "=" in name:
        raise UserError(*NO_ARGUMENT)
    place = environment, given_repository(repository)
    if repository is not None:  # a bad one is told before the value is asked for
        from coterie.source.git.repository_names import repository_name

        repository_name(place[1])
    _set("secret", socket, as_json, place, name, _value(checked_name(name), file))


@variable.command(
    "set",
    cls=AdvisedCommand,
    advice=("a value of several words needs quotes", "for example: coterie variable set GREETING 'good morning'"),
    epilog="Example:  coterie variable set REGION eu-west --environment prod",
)
@daemon_options
@environment_option
@repository_option
@click.option("--file", type=click.Path(path_type=Path), metavar="FILE", help="Take the value from FILE; - is stdin.")
@text_argument("name")
@click.argument("value", required=False)
def set_variable(
    socket: Path | None,
    as_json: bool,
    environment: str,
    repository: str | None,
    file: Path | None,
    name: str,
    value: str | None,
) -> None:
    """Set the variable NAME to VALUE, or to what FILE or stdin holds. NAME=VALUE does the same."""
    if value is None and "=" in name:
        name, _, value = name.partition("=")
    if value is not None and file is not None:
        raise UserError("the value is given twice", "give VALUE or --file")
    place = environment, given_repository(repository)
    _set("variable", socket, as_json, place, name, _value(checked_name(name), file) if value is None else value)


def _set(kind: Kind, socket: Path | None, as_json: bool, place: tuple[str, str], name: str, value: str) -> None:
    environment, repository = place
    client = client_of(socket)
    document = client.keep_value(kind, name, environment, value, repository)
    if as_json:
        print_json(document)
        return
    say(f"{paint('✓', 'green', sys.stderr)} {kind} {document['name']}{_place(document)} is set")
    if kind == "secret":
        _say_who_reads(client, document)


def _say_who_reads(client: Client, secret: ValueDocument) -> None:
    """A line where runs of all repositories can read a secret of this name."""
    _say_which_branches(client, secret)
    if not secret.get("repository"):
        say("  runs of any repository can read it; --repository REPO sets it for one")
        return
    for each in client.kept_values("secret")["values"]:
        if each["name"] == secret["name"] and not each["repository"]:
            option = f" --environment {shlex.quote(each['environment'])}" if each["environment"] else ""
            say(f"  runs of all others read an older one; to end that: coterie secret remove {each['name']}{option}")


def _say_which_branches(client: Client, secret: ValueDocument) -> None:
    """A line where the secret is of an environment without rules."""
    environment = secret["environment"]
    ruled = [each["repository"] for each in ruled_environments(client) if each["name"] == environment]
    if environment and not {"", secret.get("repository", "")}.intersection(ruled):
        command = f"coterie environment set {shlex.quote(environment)} --branch main"
        say(f"  jobs of any branch can read it; to keep it for some: {command}")


def _value(name: str, file: Path | None) -> str:
    """The text of `file`, stdin or the terminal, without the line end that editors and `echo` put after it."""
    file = None if file == STDIN else file
    if file is None and sys.stdin.isatty():
        return ask_secret(name)
    try:
        if file is None:
            data = sys.stdin.buffer.read(VALUE_BYTES_MAX + 3)
        else:
            with file.open("rb") as opened:
                data = opened.read(VALUE_BYTES_MAX + 3)
        return data.decode().removesuffix("\n").removesuffix("\r")
    except OSError as error:
        raise UserError(f"{file}: cannot be read: {error.strerror}", "name a file that holds the value") from None
    except UnicodeDecodeError:
        raise UserError(
            f"the value of {name} is not text in UTF-8", "store it in base64, and decode it in a step"
        ) from None


def _remove(
    kind: Kind, socket: Path | None, as_json: bool, environment: str, repository: str | None, name: str
) -> None:
    document = client_of(socket).forget_value(kind, name, environment, given_repository(repository))
    if as_json:
        print_json(document)
    else:
        say(f"{paint('✓', 'green', sys.stderr)} {kind} {checked_name(name)} is removed")


def _place(value: ValueDocument) -> str:
    environment = f" for the environment {value['environment']}" if value["environment"] else ""
    return environment + (f" of {value['repository']}" if value.get("repository") else "")


@secret.command("list", epilog="Example:  coterie secret list --json | jq -r '.values[].name'")
@daemon_options
@repository_option
def list_secrets(socket: Path | None, as_json: bool, repository: str | None) -> None:
    """List the secrets on this machine, without their values."""
    list_values("secret", socket, as_json, repository)


@variable.command("list", epilog="Example:  coterie variable list")
@daemon_options
@repository_option
def list_variables(socket: Path | None, as_json: bool, repository: str | None) -> None:
    """List the variables on this machine."""
    list_values("variable", socket, as_json, repository)


@secret.command("remove", epilog="Example:  coterie secret remove DEPLOY_KEY")
@daemon_options
@environment_option
@repository_option
@text_argument("name")
def remove_secret(socket: Path | None, as_json: bool, environment: str, repository: str | None, name: str) -> None:
    """Remove the secret NAME; without --repository the one for all repositories. Submitted runs keep it."""
    _remove("secret", socket, as_json, environment, repository, name)


@variable.command("remove", epilog="Example:  coterie variable remove REGION --environment prod")
@daemon_options
@environment_option
@repository_option
@text_argument("name")
def remove_variable(socket: Path | None, as_json: bool, environment: str, repository: str | None, name: str) -> None:
    """Remove the variable NAME; without --repository the one for all repositories."""
    _remove("variable", socket, as_json, environment, repository, name)


def list_values(kind: ValueKind, socket: Path | None, as_json: bool, repository: str | None) -> None:
    """Prints those that are kept here, or those of one repository alone."""
    document = client_of(socket).kept_values(kind)
    if repository is not None:
        from coterie.source.git.repository_names import repository_name

        known = {each.get("repository") for each in document["values"]} - {""}
        name = repository if repository in known else repository_name(given_repository(repository))
        document["values"] = [each for each in document["values"] if each.get("repository") == name]
    if as_json:
        print_json(document)
        return
    values = document["values"]
    if not values:
        of_it, option = (" of this repository", f" --repository {shlex.quote(repository)}") if repository else ("", "")
        say(f"there are no {kind}s{of_it}; set one with: coterie {kind} set NAME{option}")
        return
    rows = [
        [
            each["name"],
            each["environment"] or "(all jobs)",
            *_shown(each),
            age(each["updated_at"]),
            each.get("repository") or "(all)",
        ]
        for each in values
    ]
    print_table(["name", "environment", *(["value"] if kind == "variable" else []), "updated", "repository"], rows)


def _shown(value: ValueDocument) -> list[str]:
    """A variable's value on one line of a table; a secret has none."""
    if value["value"] is None:
        return []
    first, more, _ = value["value"].partition("\n")
    return [f"{first[:VALUE_CHARS_SHOWN]}…" if more or len(first) > VALUE_CHARS_SHOWN else first]


def kept_for(
    client: Client, folder: Path, workflow: str, given: GivenValues
) -> tuple[Mapping[str, str], tuple[str, ...]]:
    """Every job's variables for a workflow in `folder`, and the names of its repository if anything is bound to one.

    Says which secrets the workflow reads that nobody has set.
    """
    from coterie.source.git.repository_names import names_around  # the commands here do without
    from coterie_protocols.workflow.values_used import ALL, values_used

    secrets = client.kept_values("secret")["values"]
    variables = client.kept_values("variable")["values"]
    is_bound = any(each.get("repository") for each in (*secrets, *variables, *ruled_environments(client)))
    names = names_around(folder) if is_bound else ()  # which daemons of release 0.1.0 would refuse
    missing = values_used([workflow]).secrets - given.secrets.keys() - {ALL, TOKEN_NAME}
    missing -= {each["name"] for each in readable(secrets, names)}
    warn_of_unset(missing, "coterie secret set ", _options_by_secret(workflow) if missing else {})
    return {each["name"]: each["value"] or "" for each in readable(variables, names) if not each["environment"]}, names


def _options_by_secret(workflow: str) -> Mapping[str, str]:
    """Finds the commands that set a secret only for the jobs that read it, where these have an environment."""
    from coterie_protocols.workflow.values_used import environments_by_secret

    said = "; for the job's environment alone: coterie secret set"
    return {
        secret: f"{said} {secret} -e {' or '.join(map(shlex.quote, sorted(names)))}"
        for secret, names in environments_by_secret(workflow).items()
        if names
    }


def ruled_environments(client: Client) -> list[EnvironmentDocument]:
    """The environments that have rules here."""
    try:
        return list(client.environments()["environments"])
    except Refused as refused:
        if refused.problem.get("status") == HTTP_NOT_FOUND:
            return []  # a daemon of an earlier version knows no rules
        raise


def readable(values: Sequence[Scoped], names: Sequence[str]) -> list[Scoped]:
    """The values that runs of the repository with these names can read; of one name the last counts."""
    return [each for name in ("", *names) for each in values if each.get("repository", "") == name]
