"""`coterie repository`: add, watch and list repositories."""

from collections.abc import Sequence
from pathlib import Path
from typing import Final

import click

from coterie.cli.forge.locations import read_token, resolve_location
from coterie.cli.forge.patterns import (
    add_pattern,
    apply_to_each,
    has_wildcard,
    list_waiting,
    print_findings,
    print_left_out,
    require_success,
)
from coterie.cli.lazy import CommandGroup
from coterie.cli.options import AdvisedCommand, daemon_options, get_client
from coterie.cli.render.formatting import format_age
from coterie.cli.render.output import (
    colorize,
    print_json,
    print_message,
    print_outcome,
    print_raw,
    print_table,
    print_text,
)
from coterie.cli.runs.recorded_names import refresh_recorded_names
from coterie.client.calls.client import GIT_TIMEOUT_S, Client
from coterie.client.calls.connection import Body
from coterie.formats.documents import PatternDocument, RepositoriesDocument, RepositoryDocument
from coterie.formats.findings import group_findings

_BRANCHES_BY_MODE: Final = {"discovered": "allowed", "registered": "none"}


@click.group("repository", cls=CommandGroup)
def repository() -> None:
    """Run the workflows of Git repositories automatically.

    Pushes, pull requests and releases start the workflows in their commit. Schedules and other automatic triggers are
    read from the default branch and updated when it changes.
    """


@repository.command("add", epilog="Example:  coterie repository add https://git.example.org/acme/app")
@daemon_options
@click.argument("location", metavar="[URL|PATH|PATTERN]", required=False)
@click.option("--with-token", is_flag=True, help="Read the forge's access token from standard input, and store it.")
@click.option("--shared", is_flag=True, help="Give the repository and its token or App key to all servers.")
@click.option(
    "--auto/--no-auto",
    default=None,
    help="With a pattern, add new private repositories that are not forks without waiting for an admin  [default: off]",
)
@click.option(
    "--pull-request-target/--no-pull-request-target",
    default=None,
    help="Also run `pull_request_target` workflows, which get secrets even for a fork's pull request.",
)
@click.option(
    "--comment-commands/--no-comment-commands",
    default=None,
    help="Let people with write access rerun, cancel and approve forks by commenting on pull requests.",
)
@click.option(
    "--default-permissions",
    type=click.Choice(["read", "write"], case_sensitive=False),
    help="Access of `github.token` in workflows without `permissions`  [default: read]",
)
@click.option(
    "--reuse-results/--no-reuse-results",
    default=None,
    help="Skip a job if an identical one has recently succeeded for the same tree  [default: off]",
)
@click.option(
    "--share-workflows/--no-share-workflows",
    default=None,
    help="Let the owner's private repositories use its reusable workflows and actions  [default: off]",
)
@click.option("--confirm-owner", is_flag=True, help="Release the repository's secrets again after a change of owner.")
@click.option("--name", default="", help="Name of a directory's repository  [default: from its origin or its path]")
@click.option(
    "-w", "--workflow", "files", multiple=True, metavar="FILE", help="Run only this workflow (repeatable), or all: '*'."
)
def add(
    socket: Path | None,
    as_json: bool,
    location: str | None,
    with_token: bool,
    shared: bool,
    auto: bool | None,
    pull_request_target: bool | None,
    comment_commands: bool | None,
    default_permissions: str | None,
    reuse_results: bool | None,
    share_workflows: bool | None,
    confirm_owner: bool,
    name: str,
    files: tuple[str, ...],
) -> None:
    """Add a repository to the coterie, and run its workflows from now on.

    If the forge's own Actions run them today, use `coterie repository migrate` instead. Workflows that are disabled on
    the forge are left out unless -w names them. The reviewers and branch rules of its environments are imported.

    Inside a clone, the default is its origin. With --shared, every present and future server can take over the polling.
    Later repositories of the same owner get the same token, and a new token replaces it for all of them.

    A quoted pattern such as 'acme/*' adds every matching repository. Those that match later wait until an admin adds
    them by name, and then get the pattern's token and options.
    """
    location = resolve_location(location)
    if name and has_wildcard(location):
        raise click.UsageError("only a directory can be given a name")
    if confirm_owner and has_wildcard(location):
        raise click.UsageError("--confirm-owner needs the name of one repository; see: coterie repository list")
    if auto is not None and not has_wildcard(location):
        raise click.UsageError("--auto needs a pattern, such as 'acme/*'")
    request: dict[str, object] = {
        "location": location,
        "name": name,
        "token": read_token() if with_token else "",
        "pull_request_target": pull_request_target,
        "default_permissions": default_permissions,
    }
    flags = {"comment_commands": comment_commands, "reuse_results": reuse_results, "share_workflows": share_workflows}
    given = {"workflows": files or None, "shared": shared or None, "confirm_owner": confirm_owner or None, **flags}
    request |= {key: value for key, value in given.items() if value is not None}
    client = get_client(socket)
    if has_wildcard(location):
        _add_matching(client, add_pattern(client, {**request, "auto": auto}), request, as_json)
        return
    document: RepositoryDocument = client.post("/v1/repositories/add", request, timeout_s=GIT_TIMEOUT_S)
    refresh_recorded_names(client)
    if as_json:
        print_json(document)
        return
    print_outcome(document["repository"], f"added {document['repository']}")
    print_message(f"default branch: {document['default_branch'] or 'none yet'}; the next push starts its workflows")
    if not document["runs_all_workflows"]:
        print_message(
            "only those that were chosen with -w or migrated run; to take over others from the forge's Actions, use "
            "`coterie repository migrate`; if the forge runs none, add -w '*' to run all"
        )
    if document["reuses_results"]:
        print_message("a job is skipped if an identical one has succeeded; `coterie explain RUN` gives the reasons")
    if document["shares_workflows"]:
        print_message("anyone who can push to a private repository of the same owner can use and read its files")
    if document["host_type"] == "git":
        print_message("no forge was found there, so it gets no statuses or pull requests; for those, add its web URL")
    for note in document["notes"]:
        print_message(note)
    if document["is_shared"] and with_token and not shared:
        print_message("only this machine uses that token; to replace the servers' token, add --shared")
    is_alone = len(document["pollers"]) == 1 and not document["is_shared"]
    if document["host_type"] != "directory" and is_alone:
        print_message("only this machine can poll it; run the same command on another so that it can take over")
    if document["is_public"]:
        print_message(
            "it is public: approved pull requests from forks run on any machine, in the strict sandbox; "
            "a machine refuses them with `policy: {untrusted: false}`"
        )
    _print_warnings(client, document)


def _add_matching(client: Client, pattern: PatternDocument, request: Body, as_json: bool) -> None:
    urls = pattern["selected"]

    def add_one(name: str) -> RepositoryDocument:
        body = {**request, "location": urls[name]}
        document: RepositoryDocument = client.post("/v1/repositories/add", body, timeout_s=GIT_TIMEOUT_S)
        if not as_json:
            print_raw(name)
        return document

    failures: dict[str, str] = {}
    added = apply_to_each(urls, add_one, failures)
    if as_json:
        print_json({**pattern, "repositories": list(added.values()), "failures": failures})
    else:
        print_left_out(pattern)
        print_findings((name, note) for name, item in added.items() for note in item["notes"])
        print_findings(((name, text) for name, item in added.items() for text in _list_warnings(item)), "warning: ")
        public = "public, so approved pull requests from forks run on any machine, in the strict sandbox"
        print_findings((name, public) for name, item in added.items() if item["is_public"])
        _warn_about_local_secrets(client, [name for item in added.values() for name in item["bound_names"]])
        print_message("anyone who can push to one of them can read its secrets, and those for all repositories")
        print_message(
            "anyone who can create a private repository there can read the secrets for the pattern and for all"
            if pattern["is_automatic"]
            else "new repositories will wait for an admin; see: coterie repository list"
        )
    require_success(failures, len(urls))


def _list_warnings(document: RepositoryDocument) -> list[str]:
    warnings = list(document["problems"] or filter(None, [document["problem"]]))
    warnings += document["warnings"]
    if events := document["unserved_events"]:
        warnings.append(f"these triggers in its workflows are not served: {', '.join(events)}")
    return warnings


@repository.command("remove", epilog="Example:  coterie repository remove acme/app")
@daemon_options
@click.argument("name", metavar="REPOSITORY")
@click.option("--local", is_flag=True, help="Only stop this machine from accessing the repository.")
def remove(socket: Path | None, as_json: bool, name: str, local: bool) -> None:
    """Remove a repository from the coterie, and end its schedules.

    REPOSITORY is a name from `coterie repository list`, a URL or a path. Past runs are kept, and no pattern adds it
    again. Removing a pattern keeps the repositories that it has added.
    """
    target = resolve_location(name) if name.startswith((".", "~")) else name
    client = get_client(socket)
    request = {"repository": target, "local": local}
    document: RepositoriesDocument = client.post("/v1/repositories/delete", request, timeout_s=GIT_TIMEOUT_S)
    refresh_recorded_names(client)
    if as_json:
        print_json(document)
    else:
        print_message(f"this machine no longer accesses {name}" if local else f"{name} was removed")
        if has_wildcard(target):
            print_message("its repositories stay until you remove each of them")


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
    """Watch the git repository in DIRECTORY on the daemon's machine (superseded by `repository add`).

    Prefer `coterie repository add`, which also accepts a directory and lets other machines take over the polling.

    The repository can be bare or have a working tree. Only new commits start runs; existing commits and uncommitted
    changes are ignored.
    """
    request = {"directory": str(directory.absolute()), "branches": branches, "name": name}
    client = get_client(socket)
    document: RepositoryDocument = client.post("/v1/repositories", request, timeout_s=GIT_TIMEOUT_S)
    refresh_recorded_names(client)
    if as_json:
        print_json(document)
        return
    print_outcome(document["repository"], f"watching {document['repository']}")
    print_message(f"default branch: {document['default_branch'] or 'none yet'}; see `coterie workflow registered`")
    _print_warnings(client, document)


def _print_warnings(client: Client, repository: RepositoryDocument) -> None:
    """Print a repository's problems, and the secrets that its pushes can read."""
    from coterie.cli.cluster.secret_scopes import (
        fetch_protection,
        list_environment_rules,
        warn_about_closed_environments,
    )
    from coterie.client.stored_values import filter_by_repository

    for warning in _list_warnings(repository):
        print_message(f"warning: {warning}")
    names = repository["bound_names"]
    secrets = filter_by_repository(client.list_values("secret")["values"], names)
    rules = list_environment_rules(client)
    closing = [entry for entry in rules if not set(names).isdisjoint(entry["closes"])]
    warn_about_closed_environments(closing)
    protections = [item for name in names or [""] for item in fetch_protection(client, "", name)["secrets"]]
    guarded = [item["secret"] for item in protections if item["access"] != "open"]
    protected = sorted({entry["name"] for entry in secrets if entry in guarded})
    unprotected = [entry for entry in secrets if entry not in guarded]
    scoped = sorted({entry["name"] for entry in unprotected if entry["repository"]})
    unscoped = sorted({entry["name"] for entry in unprotected if not entry["repository"]} - {*scoped})
    if not secrets:
        print_message("pushes to this repository cannot read any secrets stored on this machine")
        return
    print_message("anyone who can push to this repository can read these secrets:")
    if scoped:
        print_message(f"  set for this repository or a pattern: {', '.join(scoped)}")
    if unscoped:
        print_message(f"  set for all repositories: {', '.join(unscoped)}; see: coterie secret set --help")
    if protected:
        print_message(f"  subject to environment rules: {', '.join(protected)}; see: coterie environment list")
    if repository["mode"] == "added":
        _warn_about_local_secrets(client, names)


def _warn_about_local_secrets(client: Client, names: Sequence[str]) -> None:
    from coterie.client.stored_values import filter_by_repository

    secrets = filter_by_repository(client.list_values("secret")["values"], names)
    if local := ", ".join(sorted({entry["name"] for entry in secrets if not entry["is_shared"]})):
        print_message(f"local, so empty when another machine polls: {local}; see: coterie secret share --help")


@repository.command("unwatch", epilog="Example:  coterie repository unwatch /srv/git/app.git")
@daemon_options
@click.argument("directory", type=click.Path(path_type=Path))
def unwatch(socket: Path | None, as_json: bool, directory: Path) -> None:
    """Stop watching the repository in DIRECTORY and unregister its workflows."""
    client = get_client(socket)
    document: RepositoriesDocument = client.post("/v1/repositories/remove", {"directory": str(directory.absolute())})
    refresh_recorded_names(client)
    if as_json:
        print_json(document)
    else:
        print_message(f"{directory} is no longer watched")


@repository.command("list", epilog="Example:  coterie repository list")
@daemon_options
@click.option("--all", "registered", is_flag=True, help="Include repositories that have only registered workflows.")
def list_(socket: Path | None, as_json: bool, registered: bool) -> None:
    """List the repositories and patterns of the coterie, their problems, and the repositories that wait."""
    document = get_client(socket).repositories(registered=registered)
    if as_json:
        print_json(document)
        return
    patterns = document["patterns"]
    if not document["repositories"] and not patterns:
        print_message("no repositories are watched or added; add one with: coterie repository add URL")
        return
    headings = ["repository", "default branch", "branches", "mode", "polled by", "last polled", "directory"]
    rows = [_format_row(item) for item in document["repositories"]]
    for pattern in patterns:
        mode = "pattern, auto" if pattern["is_automatic"] else "pattern"
        rows.append([pattern["pattern"], "", "", mode, pattern["polled_by"], "", ""])
        rows += [[item["repository"], "", "", "waiting", "", "", ""] for item in pattern["waiting"]]
    print_table(headings, rows)
    findings = [
        (item["repository"], warning.removeprefix(f"{item['repository']}: "))
        for item in document["repositories"]
        for warning in _list_warnings(item)
    ]
    for pattern in patterns:
        findings += [(pattern["pattern"], problem) for problem in pattern["problems"]]
        for line in list_waiting(pattern):
            print_text(line)
    for line in group_findings(findings):
        print_text(colorize(line, "red"))


def _format_row(document: RepositoryDocument) -> list[str]:
    return [
        document["repository"],
        document["default_branch"],
        ",".join(document["branches"]) or _BRANCHES_BY_MODE.get(document["mode"], "all"),
        document["mode"],
        document["polled_by"],
        format_age(document["looked_at"]) if document["looked_at"] else "",
        document["directory"],
    ]
