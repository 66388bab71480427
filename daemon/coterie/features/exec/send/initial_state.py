"""Says what the state of a new command starts from and what becomes of it, and seeds a named one."""

import shlex
from pathlib import Path
from typing import TYPE_CHECKING

from coterie.cli.render.output import print_message
from coterie.client.calls.client import Client
from coterie.features.exec.options import Options, is_within
from coterie.source.value_files import DEFAULT_VALUE_FILES
from coterie_protocols.errors import format_truncated_list

if TYPE_CHECKING:
    from coterie.formats.documents import NamedStateDocument


def warn_about_private_seed(seed: Path) -> None:
    """Unlike the source tree, a state travels whole: a program could not continue from a part of it."""
    names = {*DEFAULT_VALUE_FILES, ".git"}
    if private := sorted(str(path) for path in seed.rglob(".*") if path.name in names):
        print_message(f"warning: every machine can read all of the state, including {format_truncated_list(private)}")


def warn_about_discarded_state(options: Options) -> None:
    state = options.state
    if not state or options.name or is_within(state, options.outputs):
        return
    rest = ", apart from its --output," if any(is_within(name, [state]) for name in options.outputs) else ""
    print_message(
        f"warning: the state {state}{rest} is deleted when the command succeeds; "
        f"add --output {shlex.quote(state)} to get it back, or --name NAME to keep it for the next run"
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

        warn_about_private_seed(seed)
        upload_directory(client, {"name": name, "only_if_new": True}, seed)
        print_message(f"the state {name} is new, and starts from the local {origin}")
