"""`coterie oidc`: sign OpenID Connect tokens for jobs, and export the public keys."""

from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Final

import click

from coterie.cli.options import daemon_options, get_client
from coterie.cli.render.output import print_json, print_message, print_table, print_text
from coterie.system.disk import translate_disk_errors, write_file_durably
from coterie_protocols.errors import UserError

if TYPE_CHECKING:
    from coterie.features.oidc.documents import OidcDocument

_ENABLE: Final = "coterie oidc --enable --issuer https://ci.example.org --export DIR"
_PUBLIC: Final = 0o644


@click.command("oidc", epilog=f"Example:  {_ENABLE}")
@daemon_options
@click.option("--enable", is_flag=True, help="Make this machine a signer. It needs the admin and submit roles.")
@click.option("--issuer", metavar="URL", default="", help="With --enable, the URL that tokens name as their issuer.")
@click.option("--rotate", is_flag=True, help="Sign with the next key, which the last export already contains.")
@click.option("--disable", is_flag=True, help="Delete this machine's keys, and withdraw them from future exports.")
@click.option(
    "--export",
    "directory",
    metavar="DIR",
    type=click.Path(file_okay=False, path_type=Path),
    help="Write the discovery document and the public keys of all signers to DIR.",
)
def oidc(
    socket: Path | None, as_json: bool, enable: bool, issuer: str, rotate: bool, disable: bool, directory: Path | None
) -> None:
    """Let jobs log in to Vault and to clouds without stored keys.

    Jobs with the permission `id-token: write` get OpenID Connect tokens from a signer. Without options, show the
    issuer, the keys, and how the subject of each repository starts.
    """
    if enable + rotate + disable > 1:
        raise click.UsageError("pass only one of --enable, --rotate and --disable")
    if issuer and not enable:
        raise click.UsageError("--issuer requires --enable")
    client = get_client(socket)
    if directory is not None:  # fail before a key changes
        with translate_disk_errors(directory):
            (directory / ".well-known").mkdir(parents=True, exist_ok=True)
    if enable:
        document: OidcDocument = client.post("/v1/oidc/enable", {"issuer": issuer})
    elif rotate:
        document = client.post("/v1/oidc/rotate")
    elif disable:
        document = client.post("/v1/oidc/disable")
    else:
        document = client.get("/v1/oidc") if directory is None else client.get("/v1/oidc/export")
    if directory is not None:
        _export(document["files"], directory)
    if as_json:
        print_json(document)
        return
    _print_status(document)
    if not document["keys"]:
        if document["issuer"]:
            print_message(f"or remove {document['issuer']} from each verifier, as with `vault auth disable jwt`")
    elif directory is not None:
        print_message(f"next: publish {directory} at {document['issuer']}, or give its keys to each verifier")
    elif enable or rotate or disable:
        print_message("next: coterie oidc --export DIR, and update every verifier")
    if disable:
        print_message("if this machine was a signer, verifiers accept its keys until updated, and backups contain them")


def _export(files: Mapping[str, str], directory: Path) -> None:
    if not files:
        raise UserError("there is nothing to export, because no machine has been a signer", f"run: {_ENABLE}")
    for name, text in files.items():
        with translate_disk_errors(directory):
            write_file_durably(directory / name, text.encode(), _PUBLIC)


def _print_status(document: "OidcDocument") -> None:
    if not document["keys"]:
        print_message(f"no machine signs OpenID Connect tokens; on an admin's machine, run: {_ENABLE}")
        return
    print_text(f"issuer: {document['issuer']}\n")
    keys = [
        [key["signer"] + ("" if key["online"] else " (offline)"), key["id"], key["state"]] for key in document["keys"]
    ]
    print_table(["SIGNER", "KEY", "STATE"], keys)
    if document["subjects"]:
        print_text("")
    for name, subject in document["subjects"].items():
        print_text(f"subjects of {name}: {subject}:...")
    if document["problem"]:
        print_message(document["problem"])
    for warning in document.get("warnings", ()):
        print_message(f"warning: {warning}")
