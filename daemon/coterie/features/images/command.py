"""`coterie image`: run the jobs with a label in the same image on every machine."""

from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING, Final

import click

from coterie.cli.lazy import CommandGroup
from coterie.cli.options import daemon_options, get_client, single_option
from coterie.cli.render.output import print_json, print_message, print_table
from coterie.features.images.archives import ARCHITECTURES, open_archive
from coterie.features.images.sources import add_base_argument, find_default_recipe, obtain_archive
from coterie.system.disk import translate_disk_errors
from coterie.system.locations import get_large_temporary_dir
from coterie.system.machine import get_architecture

if TYPE_CHECKING:
    from coterie.features.images.documents import ImagesDocument

_SHOWN_CHARS: Final = len("sha256:") + 12
_SOURCE_CHARS_MAX: Final = 120
_SET_S_MAX: Final = 7200.0
"""The daemon unpacks the image first, and may have to finish another one before that."""


@click.group("image", cls=CommandGroup)
def image() -> None:
    """Run jobs in the same image on every machine.

    The image of a label replaces the machine's tools in every job with that label in `runs-on`.
    """


@image.command("set", epilog="Example:  coterie image set ubuntu-latest ghcr.io/acme/ci:3")
@daemon_options
@click.argument("label")
@click.argument("source", required=False)
@single_option(
    "--architecture", type=click.Choice(list(ARCHITECTURES)), help="The machines to set it for.  [default: the image's]"
)
@click.option("--build-arg", "arguments", metavar="NAME=VALUE", multiple=True, help="An argument of the Dockerfile.")
def set_image(
    socket: Path | None,
    as_json: bool,
    label: str,
    source: str | None,
    architecture: str | None,
    arguments: tuple[str, ...],
) -> None:
    """Give LABEL an image. It needs the admin and submit roles.

    SOURCE is a registry reference, an OCI or Docker archive, or a Dockerfile. Without it, build Coterie's own recipe:
    the label's Ubuntu with the common commands of GitHub's runners. The other machines get the image from this one.
    """
    client = get_client(socket)
    client.post("/v1/images/check", {"label": label})  # fail before a long build
    if source is None:
        arguments = tuple(add_base_argument(label, arguments))
    scratch_dir = get_large_temporary_dir()
    with translate_disk_errors(scratch_dir), TemporaryDirectory(prefix="coterie-", dir=scratch_dir) as name:
        path = obtain_archive(source or str(find_default_recipe()), architecture, arguments, Path(name))
        with open_archive(path) as archive:
            selected, layers = archive.select(architecture, get_architecture()), list[str]()
            for number, layer in enumerate(selected.layers, 1):
                print_message(f"storing layer {number} of {len(selected.layers)}")
                archive.copy_layer(*layer, file := Path(name, "layer"))
                layers.append(client.put_blob(file, "/v1/images/layers")["cid"])
    description = "the default recipe" if source is None else Path(source).name if Path(source).exists() else source
    body = {"label": label, "architecture": selected.architecture, "digest": selected.digest, "env": selected.env}
    print_message("checking that jobs can start in the image")
    document: ImagesDocument = client.post(
        "/v1/images", {**body, "source": description[:_SOURCE_CHARS_MAX], "layers": layers}, timeout_s=_SET_S_MAX
    )
    message = (
        f"new jobs with the label {label} run in {selected.digest[:_SHOWN_CHARS]} on {selected.architecture} machines\n"
        "to see which machines have it ready: coterie image list"
    )
    _report(document, as_json, message)


@image.command("list", epilog="Example:  coterie image list")
@daemon_options
def list_images(socket: Path | None, as_json: bool) -> None:
    """List the images of labels, and the machines that have them ready."""
    document: ImagesDocument = get_client(socket).get("/v1/images")
    if not document["images"]:
        _report(document, as_json, "no label has an image; to set one: coterie image set ubuntu-latest")
        return
    rows, problems = list[list[str]](), list[str]()
    for item in document["images"]:
        label, machines = item["label"], item["machines"]
        ready = f"{sum(not machine['problem'] for machine in machines)} of {len(machines)}"
        for variant in item["variants"]:
            rows.append([label, variant["architecture"], variant["digest"][:_SHOWN_CHARS], ready, variant["source"]])
        problems += (f"{label}: {machine['name']}: {machine['problem']}" for machine in machines if machine["problem"])
    if not as_json:
        print_table(["LABEL", "ARCHITECTURE", "DIGEST", "READY", "SOURCE"], rows)
    _report(document, as_json, *problems)


@image.command("remove", epilog="Example:  coterie image remove ubuntu-latest")
@daemon_options
@click.argument("label")
def remove_image(socket: Path | None, as_json: bool, label: str) -> None:
    """Remove the image of LABEL. Runs that were already submitted keep it."""
    document: ImagesDocument = get_client(socket).post("/v1/images/remove", {"label": label})
    _report(document, as_json, f"new jobs with the label {label} use the tools of their machines")


def _report(document: "ImagesDocument", as_json: bool, *messages: str) -> None:
    if as_json:
        print_json(document)
        return
    for message in (*messages, *(f"warning: {warning}" for warning in document["warnings"])):
        print_message(message)
