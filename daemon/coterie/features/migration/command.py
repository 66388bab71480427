"""`coterie repository migrate`: move workflows from a forge's own Actions to the coterie, and back."""

from pathlib import Path
from typing import Final, Literal

import click

from coterie.cli.cluster.membership import confirm
from coterie.cli.forge.app import set_up_app
from coterie.cli.forge.locations import read_token, resolve_location
from coterie.cli.forge.patterns import has_wildcard
from coterie.cli.options import config_option, daemon_options, get_client
from coterie.cli.render.formatting import shorten_run_id
from coterie.cli.render.output import print_json, print_message, print_table, print_text
from coterie.cli.runs.recorded_names import refresh_recorded_names
from coterie.client.calls.connection import StreamEnded
from coterie.features.migration.documents import MigratedWorkflowDocument, MigrationDocument
from coterie.features.migration.organization import (
    UNSET_SECRETS,
    OrganizationMigration,
    format_secret_command,
    send_step,
)
from coterie.formats.humanize import format_duration
from coterie_protocols.errors import UserError

_MODES: Final = {"run": "runs", "moved": "runs", "shadow": "shadow", "off": "off"}
_NEXT: Final = {
    "plan": "to try the workflows beside the forge's, add --shadow; to move them, add --move",
    "shadow": "to compare the results, repeat the command without --shadow; to move the workflows, use --move",
    "move": "to go back, use --undo",
}

_Advice = Literal["remedies", "warnings"]
_ADVICE: Final[dict[_Advice, str]] = {
    "remedies": "The workflows that stay:",
    "warnings": "These can move, but would probably fail:",
}


@click.command("migrate", epilog="Example:  coterie repository migrate acme/app --move -w ci.yml")
@config_option
@daemon_options
@click.argument("location", metavar="[URL|PATTERN]", required=False)
@click.option("--shadow", is_flag=True, help="Run workflows beside the forge's, without secrets, writes or statuses.")
@click.option("--move", is_flag=True, help="Disable workflows on the forge, and run them on the coterie.")
@click.option("--undo", is_flag=True, help="Give moved workflows back to the forge, and end shadow runs.")
@click.option("-w", "--workflow", "files", multiple=True, metavar="FILE", help="Only this workflow (repeatable).")
@click.option("--with-token", is_flag=True, help="Read the forge's access token from standard input, and store it.")
@click.option("--shared", is_flag=True, help="Give the repository and its token or App key to all servers.")
@click.option("--app", is_flag=True, help="First create and install a GitHub App, and restart the daemon to use it.")
@click.option("--yes", is_flag=True, help="Change the forge without asking.")
@click.option("--allow-unset-secrets", is_flag=True, help="With --move --yes, move even if some secrets are not set.")
def migrate(
    socket: Path | None,
    as_json: bool,
    location: str | None,
    shadow: bool,
    move: bool,
    undo: bool,
    files: tuple[str, ...],
    with_token: bool,
    shared: bool,
    app: bool,
    yes: bool,
    allow_unset_secrets: bool,
    config: Path | None,
) -> None:
    """Move a repository's workflows from GitHub Actions, or from the Actions of Gitea or Forgejo.

    Without an option, show which workflows can move, the secrets to set, the required checks and the results of shadow
    runs, and import variables and environment rules. Inside a clone, the default repository is its origin.

    With a quoted pattern such as 'acme/*', apply the step to every matching repository, and show one row for each.
    """
    steps = [name for name, is_given in (("shadow", shadow), ("move", move), ("undo", undo)) if is_given]
    if len(steps) > 1:
        raise click.UsageError("pass only one of --shadow, --move and --undo")
    if app and with_token:
        raise click.UsageError("pass only one of --app and --with-token")
    location = resolve_location(location)
    if app and has_wildcard(location):
        raise click.UsageError("--app takes one repository; for a pattern, first run `coterie github app OWNER`")
    if app:
        set_up_app(location, socket, config)
    step, client = steps[0] if steps else "plan", get_client(socket)
    token = read_token() if with_token else ""
    request: dict[str, object] = {"location": location, "token": token, "step": step, "workflows": files}
    request["shared"] = shared
    if has_wildcard(location):
        migration = OrganizationMigration(client, request, files)
        if migration.run(yes=yes, allows_unset_secrets=allow_unset_secrets, as_json=as_json) and step in _NEXT:
            print_message(_NEXT[step])
        return
    if step in ("move", "undo") and not yes:
        preview = send_step(client, {**request, "dry_run": True})
        if preview["chosen"] or preview["changes"]:
            _confirm(preview, step)
        request["confirmed"] = (*preview["chosen"], *preview["changes"])
    elif step == "move" and not allow_unset_secrets:
        _require_secrets(send_step(client, {**request, "dry_run": True}))
    try:
        document = send_step(client, request)
    except (KeyboardInterrupt, StreamEnded):
        if step in ("move", "undo"):
            print_message(f"the {step} may be unfinished or still in progress; run the same command again to finish it")
        raise
    refresh_recorded_names(client)
    if as_json:
        print_json(document)
        return
    _print_plan(document)
    if step != "plan" and not document["chosen"] and not document["changes"]:
        print_message(f"there is nothing to {step}")
    elif document["chosen"] and step in _NEXT:
        print_message(_NEXT[step])


def _confirm(preview: MigrationDocument, step: str) -> None:
    for change in preview["changes"]:
        print_message(f"this will {change}")
    for note in (*preview["notes"], *(f"warning: {line}" for line in _list_advice(preview, "warnings"))):
        print_message(note)
    if step == "move" and preview["secrets"]:
        print_message(f"warning: these secrets are not set: {', '.join(item['name'] for item in preview['secrets'])}")
    place = "coterie" if step == "move" else "forge"
    confirm(f"Run {', '.join(preview['chosen'])} only on the {place}?" if preview["chosen"] else "Continue?", yes=False)


def _require_secrets(preview: MigrationDocument) -> None:
    """Refuse an unattended move whose jobs would get empty secrets."""
    for note in preview["notes"]:  # those about imports are not repeated
        print_message(note)
    if preview["chosen"] and (secrets := preview["secrets"]):
        raise UserError(
            f"nothing has moved, because these secrets are not set: {', '.join(item['name'] for item in secrets)}",
            f"set each one, as in: {_list_secret_commands(preview)[0]}; "
            "if the workflows do not need them, add --allow-unset-secrets",
        )


def _list_secret_commands(document: MigrationDocument) -> list[str]:
    return [
        format_secret_command(item["name"], item["environment"], document["repository"]) for item in document["secrets"]
    ]


def _print_plan(document: MigrationDocument) -> None:
    rows = [[item["file"], item["on_forge"], _MODES[item["mode"]], _describe(item)] for item in document["workflows"]]
    print_table(["workflow", "on the forge", "here", "plan"], rows)
    for kind, heading in _ADVICE.items():
        if lines := _list_advice(document, kind):
            print_text("\n  ".join((f"\n{heading}", *lines)))
    if document["checks"]:
        print_text("")
        rows = [
            [item["name"], item["branch"], ", ".join(item["workflows"]), "one App" if item["is_bound"] else "any"]
            for item in document["checks"]
        ]
        print_table(["required check", "branch", "workflow", "source"], rows)
    if document["comparisons"]:
        print_text("")
        rows = [
            [
                *(shorten_run_id(item["run"]), item["file"], item["event"], item["commit"][:7]),
                _format_result(item["result"], item["seconds"]),
                _format_result(item["forge_result"], item["forge_seconds"]),
                str(item["skipped"] or ""),
            ]
            for item in document["comparisons"]
        ]
        print_table(["shadow run", "workflow", "event", "commit", "here", "on the forge", "skipped jobs"], rows)
    if commands := _list_secret_commands(document):
        print_text("\n  ".join((UNSET_SECRETS, *commands)))
    for note in document["notes"]:
        print_message(note)


def _list_advice(document: MigrationDocument, kind: _Advice) -> list[str]:
    """Return each remedy or warning once, after the workflows that it concerns."""
    files: dict[str, dict[str, None]] = {}
    for item in document["workflows"]:
        for text in item.get(kind, ()) if item["mode"] != "moved" or kind == "warnings" else ():
            files.setdefault(text, {})[item["file"]] = None
    return [f"{', '.join(names)}: {text}" for text, names in files.items()]


def _describe(workflow: MigratedWorkflowDocument) -> str:
    if workflow["mode"] == "moved":
        return "moved"
    if workflow["obstacles"]:
        return f"stays: {'; '.join(workflow['obstacles'])}"
    return "can move, with warnings" if workflow.get("warnings") else "can move"


def _format_result(result: str, seconds: float | None) -> str:
    return f"{result} in {format_duration(seconds)}" if seconds is not None else result or "no run"
