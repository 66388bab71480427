"""Says what the state of a new command starts from, and seeds a named one."""

import shlex
from pathlib import Path
from typing import TYPE_CHECKING

from coterie.cli.render.output import print_message
from coterie.client.calls.client import Client
from coterie.features.exec.send.tree import LocalTree
from coterie.source.outgoing import is_default_value_file
from coterie.source.relative_paths import list_parents
from coterie.source.walker import IsSkipped, walk
from coterie_protocols.errors import UserError, format_truncated_list

if TYPE_CHECKING:
    from coterie.formats.documents import NamedStateDocument


def list_seed(tree: LocalTree, seed: Path) -> list[str]:
    """Return the names of its files that are not excluded. Unlike other directories, a state keeps its `.git`."""
    entries = walk(tree.root, tree.to_name(str(seed)))
    return [name for name, is_directory in entries if not is_directory and tree.is_wanted(name)]


def select_seed(tree: LocalTree, seed: Path) -> IsSkipped:
    """Return a test for the names below `seed` that stay behind. Raise UserError or OSError.

    Those are only what the user has excluded. Credentials are refused, because a program might not be able to continue
    without them.
    """
    top = tree.to_name(str(seed))
    files = list_seed(tree, seed)
    if paths := sorted(map(tree.to_item, tree.find_credentials(files))):
        if any(map(is_default_value_file, paths)):
            hint = "move files of secrets out of it, and name them with --secret-file"
        else:
            path = shlex.quote(f"./{paths[0]}")
            hint = f"add --exclude {path}; to send it anyway, add --include {path}"
        raise UserError(f"every machine can read all of the state, including {format_truncated_list(paths)}", hint)
    needed = list_parents(files)
    return lambda name: f"{top}/{name}" not in needed and not tree.is_wanted(f"{top}/{name}")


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
