"""Describes what the results of a command would depend on if it ran now."""

import hashlib
import os
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path

from coterie.features.exec.invocation import Invocation
from coterie.features.exec.local.delivery_log import read_deliveries
from coterie.features.exec.local.done_file import DoneFile
from coterie.features.exec.local.file_digests import FileDigests
from coterie.features.exec.options import Options
from coterie.features.exec.send.missing_files import list_mentions
from coterie.features.exec.send.tree import LocalTree
from coterie.features.items.recipe import Recipe
from coterie.system.input_files import STDIN


def digest_settings(
    options: Options, invocation: Invocation, secrets: Iterable[str], requirements: Sequence[str] | None
) -> dict[str, str]:
    """Options that only decide where, how fast and how often an item is tried do not count."""
    command = (
        list(invocation.arguments),
        invocation.directory,
        list(invocation.outputs),
        invocation.has_rows,
        options.change_option,
        options.chunk_size and (options.chunk_size.number, options.chunk_size.is_lines),
    )
    parts: dict[str, object] = {"the command": command, "--setup": invocation.setup, "--requirements": requirements}
    parts |= {f"the variable {name}": value for name, value in invocation.env.items()}
    parts |= {f"the variable {name}": None for name in secrets}
    return {name: hashlib.sha256(ascii(part).encode()).hexdigest()[:16] for name, part in parts.items()}


def build_recipe(
    options: Options,
    tree: LocalTree,
    done: DoneFile,
    settings: dict[str, str],
    sources: set[str],
    inputs: Mapping[str, str],
    *,
    is_numbered: bool,
) -> Recipe:
    """`sources` are the names in the tree, and `inputs` the digests of the items' files. Raise UserError or OSError."""
    lists = (*options.each, options.each_row, options.each_chunk, options.done, options.failed)
    paths = (*filter(None, lists), *options.env_file, *options.secret_file)
    own = {os.path.relpath(form, tree.root) for path in paths for form in (path, path.resolve())}
    own = {name for name in own if name in tree.sources or name in sources} | tree.own_files
    words = {mention.text for mention in list_mentions(options.arguments)}
    names = sources.difference(inputs, own)
    return Recipe(
        settings,
        FileDigests(names, lambda name: tree.substitutes.get(name) or f"{tree.root}/{name}"),
        delivered=names.intersection(_list_delivered(tree)),
        own=own,
        named={os.path.relpath(word, tree.root) for word in words if os.path.isfile(word)},
        is_numbered=is_numbered,
        source=_name_source(options.each_chunk, done),
        inputs=inputs,
    )


def _list_delivered(tree: LocalTree) -> Iterable[str]:
    for top in {tree.root, Path.cwd()}:
        prefix = f"{os.path.relpath(top, tree.root)}/".removeprefix("./")
        yield from (prefix + name for name in read_deliveries(top))


def _name_source(path: Path | None, done: DoneFile) -> str:
    if path is None:
        return ""
    return done.files.to_name(os.path.abspath(path)) if path != STDIN and path.is_file() else str(STDIN)
