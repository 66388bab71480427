"""`coterie repository`: git directories that are watched."""

from pathlib import Path

import click

from coterie.cli.lazy import CommandGroup
from coterie.cli.options import AdvisedCommand, client_of, daemon_options
from coterie.cli.render.formatting import age
from coterie.cli.render.output import give, paint, print_json, print_table, say
from coterie.client.calls.client import Client
from coterie.formats.documents import RepositoryDocument


@click.group("repository", cls=CommandGroup)
def repository() -> None:
    """Watch git directories, and run the workflows of each pushed commit.

    A new commit on a branch, or a new tag, starts the `push` workflows in its `.github/workflows` whose filters let it
    through. Schedules and what else starts by itself are taken from the default branch, and follow it.
    """


@repository.command(
    "watch",
    cls=AdvisedCommand,
    advice=("DIRECTORY is all that it takes", "a branch is --branch PATTERN"),
    epilog="Example:  coterie repository watch /srv/git/app.git --branch main --branch 'v*'",
)
@daemon_options
@click.argument("directory", type=click.Path(path_type=Path))
@click.option("--branch", "branches", multiple=True, metavar="PATTERN", help="Branches that count; may repeat.")
@click.option("--name", default="", help="OWNER/NAME of the repository  [default: that of its origin, or its folder]")
def watch(socket: Path | None, as_json: bool, directory: Path, branches: tuple[str, ...], name: str) -> None:
    """Watch the git DIRECTORY, bare or with a work tree, on the daemon's machine.

    What is there already starts nothing. Commits count, never what a work tree holds beside them.
    """
    request = {"directory": str(directory.absolute()), "branches": branches, "name": name}
    client = client_of(socket)
    document = client.watch_repository(request)
    if as_json:
        print_json(document)
        return
    give(document["repository"])
    say(f"its default branch is {document['default_branch'] or 'not there yet'}; see: coterie workflow registered")
    _say_what_pushes_read(client, document)


def _say_what_pushes_read(client: Client, repository: RepositoryDocument) -> None:
    from coterie.cli.cluster.secrets import readable, ruled_environments

    names = repository.get("bound_names", ())
    secrets = readable(client.kept_values("secret")["values"], names)
    ruled = {each["name"] for each in readable(ruled_environments(client), names)}
    guarded = sorted({each["name"] for each in secrets if each["environment"] in ruled})
    free = [each for each in secrets if each["environment"] not in ruled]
    own = sorted({each["name"] for each in free if each.get("repository")})
    others = sorted({each["name"] for each in free if not each.get("repository")} - {*own})
    if not secrets:
        say("whoever can push there can read no secret that is kept here")
        return
    say("whoever can push there can read these secrets:")
    if own:
        say(f"  its own: {', '.join(own)}")
    if others:
        say(f"  open to all repositories: {', '.join(others)}; see: coterie secret set --help")
    if guarded:
        say(f"  by the rules of their environments: {', '.join(guarded)}; see: coterie environment list")


@repository.command("unwatch", epilog="Example:  coterie repository unwatch /srv/git/app.git")
@daemon_options
@click.argument("directory", type=click.Path(path_type=Path))
def unwatch(socket: Path | None, as_json: bool, directory: Path) -> None:
    """Stop watching the git DIRECTORY, and unregister its workflows."""
    document = client_of(socket).unwatch_repository(str(directory.absolute()))
    if as_json:
        print_json(document)
    else:
        say(f"{directory} is no longer watched")


@repository.command("list", epilog="Example:  coterie repository list")
@daemon_options
def list_(socket: Path | None, as_json: bool) -> None:
    """List the git directories that this daemon watches."""
    document = client_of(socket).repositories()
    if as_json:
        print_json(document)
        return
    if not document["repositories"]:
        say("no git directory is watched yet: coterie repository watch DIR")
        return
    headings = ["repository", "default branch", "branches", "looked at", "directory"]
    print_table(headings, [_row(each) for each in document["repositories"]])


def _row(each: RepositoryDocument) -> list[str]:
    problem = each["problem"]
    return [
        each["repository"],
        each["default_branch"],
        ",".join(each["branches"]) or "all",
        paint(problem, "red") if problem else age(each["looked_at"]),
        each["directory"],
    ]
