"""`coterie repository`: watch local git repositories."""

from pathlib import Path

import click

from coterie.cli.lazy import CommandGroup
from coterie.cli.options import AdvisedCommand, daemon_options, get_client
from coterie.cli.render.formatting import format_age
from coterie.cli.render.output import colorize, print_json, print_message, print_raw, print_table
from coterie.client.calls.client import Client
from coterie.formats.documents import RepositoryDocument


@click.group("repository", cls=CommandGroup)
def repository() -> None:
    """Watch git repositories and run their workflows on push.

    A new commit or tag starts the `push` workflows in `.github/workflows` whose filters match. Schedules and other
    automatic triggers are read from the default branch and updated when it changes.
    """


@repository.command(
    "watch",
    cls=AdvisedCommand,
    advice=("expected only a DIRECTORY", "use --branch PATTERN to select branches"),
    epilog="Example:  coterie repository watch /srv/git/app.git --branch main --branch 'v*'",
)
@daemon_options
@click.argument("directory", type=click.Path(path_type=Path))
@click.option(
    "--branch", "branches", multiple=True, metavar="PATTERN", help="Watch only matching branches (repeatable)."
)
@click.option("--name", default="", help="OWNER/NAME of the repository  [default: from its origin or directory name]")
def watch(socket: Path | None, as_json: bool, directory: Path, branches: tuple[str, ...], name: str) -> None:
    """Watch the git repository in DIRECTORY on the daemon's machine.

    The repository can be bare or have a working tree. Only new commits start runs; existing commits and uncommitted
    changes are ignored.
    """
    request = {"directory": str(directory.absolute()), "branches": branches, "name": name}
    client = get_client(socket)
    document = client.watch_repository(request)
    if as_json:
        print_json(document)
        return
    print_raw(document["repository"])
    print_message(f"default branch: {document['default_branch'] or 'none yet'}; see `coterie workflow registered`")
    _print_readable_secrets(client, document)


def _print_readable_secrets(client: Client, repository: RepositoryDocument) -> None:
    from coterie.cli.cluster.secrets import filter_by_repository, list_protected_environments

    names = repository.get("bound_names", ())
    secrets = filter_by_repository(client.list_values("secret")["values"], names)
    protected_environments = {
        entry["name"] for entry in filter_by_repository(list_protected_environments(client), names)
    }
    protected = sorted({entry["name"] for entry in secrets if entry["environment"] in protected_environments})
    unprotected = [entry for entry in secrets if entry["environment"] not in protected_environments]
    scoped = sorted({entry["name"] for entry in unprotected if entry.get("repository")})
    unscoped = sorted({entry["name"] for entry in unprotected if not entry.get("repository")} - {*scoped})
    if not secrets:
        print_message("pushes to this repository cannot read any secrets stored on this machine")
        return
    print_message("anyone who can push to this repository can read these secrets:")
    if scoped:
        print_message(f"  set for this repository: {', '.join(scoped)}")
    if unscoped:
        print_message(f"  set for all repositories: {', '.join(unscoped)}; see: coterie secret set --help")
    if protected:
        print_message(f"  subject to environment rules: {', '.join(protected)}; see: coterie environment list")


@repository.command("unwatch", epilog="Example:  coterie repository unwatch /srv/git/app.git")
@daemon_options
@click.argument("directory", type=click.Path(path_type=Path))
def unwatch(socket: Path | None, as_json: bool, directory: Path) -> None:
    """Stop watching the repository in DIRECTORY and unregister its workflows."""
    document = get_client(socket).unwatch_repository(str(directory.absolute()))
    if as_json:
        print_json(document)
    else:
        print_message(f"{directory} is no longer watched")


@repository.command("list", epilog="Example:  coterie repository list")
@daemon_options
def list_(socket: Path | None, as_json: bool) -> None:
    """List the watched git repositories."""
    document = get_client(socket).repositories()
    if as_json:
        print_json(document)
        return
    if not document["repositories"]:
        print_message("no repositories are watched; add one with: coterie repository watch DIR")
        return
    headings = ["repository", "default branch", "branches", "last polled", "directory"]
    print_table(headings, [_format_row(watched) for watched in document["repositories"]])


def _format_row(watched: RepositoryDocument) -> list[str]:
    problem = watched["problem"]
    return [
        watched["repository"],
        watched["default_branch"],
        ",".join(watched["branches"]) or "all",
        colorize(problem, "red") if problem else format_age(watched["looked_at"]),
        watched["directory"],
    ]
