"""Says what the state of a new command starts from, and seeds a named one."""

from pathlib import Path
from typing import TYPE_CHECKING

from coterie.cli.render.output import print_message
from coterie.client.calls.client import Client
from coterie.source.git.committed_files import CommittedFiles
from coterie.source.value_files import DEFAULT_VALUE_FILES
from coterie_protocols.errors import UserError, format_truncated_list

if TYPE_CHECKING:
    from coterie.formats.documents import NamedStateDocument


def refuse_private_seed(seed: Path) -> None:
    """Unlike the source tree, a state travels whole: a program could not continue from a part of it."""
    committed = CommittedFiles()
    files = (path for path in seed.rglob(".*") if path.name in DEFAULT_VALUE_FILES and path.is_file())
    if private := sorted(str(path) for path in files if not committed.contains(path.absolute())):
        raise UserError(
            f"every machine can read all of the state, including {format_truncated_list(private)}",
            "move files of secrets out of it, and name them with --secret-file",
        )


def seed_named_state(client: Client, name: str, seed: Path | None, origin: str) -> None:
    """`origin` is the user's name for the `seed`."""
    existing: NamedStateDocument = client.get("/v1/state", name=name)
    if existing["versions"] or existing["writer"]:
        unused = f", so the local {origin} is not used" if seed else ""
        print_message(f"the state {name} exists, and will be restored{unused}")
    elif seed is None:
        print_message(f"the state {name} is new, and starts empty")
    else:
        from coterie.features.state.named.directories import upload_directory

        refuse_private_seed(seed)
        upload_directory(client, {"name": name, "only_if_new": True}, seed)
        print_message(f"the state {name} is new, and starts from the local {origin}")
