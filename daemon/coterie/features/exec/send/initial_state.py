"""Says what the named state of a new command starts from, and seeds it."""

from pathlib import Path
from typing import TYPE_CHECKING

from coterie.cli.render.output import print_message
from coterie.client.calls.client import Client
from coterie.features.exec.send.tree import LocalTree
from coterie.source.seeds import select_seed
from coterie.source.walker import IsSkipped

if TYPE_CHECKING:
    from coterie.formats.documents import NamedStateDocument


def seed_named_state(client: Client, name: str, seed: Path | None, origin: str, tree: LocalTree | None = None) -> None:
    """`origin` is the user's name for the `seed`. If that is a directory of the user, it is in the `tree`."""
    existing: NamedStateDocument = client.get("/v1/state", name=name)
    if existing["versions"] or existing["writer"]:
        unused = f", so the local {origin} is not used" if seed else ""
        print_message(f"the state {name} exists, and will be restored{unused}")
    elif seed is None:
        print_message(f"the state {name} is new, and starts empty")
    else:
        from coterie.features.state.named.directories import upload_directory

        is_skipped: IsSkipped = select_seed(tree, seed) if tree else lambda _: False
        upload_directory(client, {"name": name, "only_if_new": True}, seed, is_skipped)
        print_message(f"the state {name} is new, and starts from the local {origin}")
