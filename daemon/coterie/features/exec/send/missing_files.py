"""Refuses a command if its arguments, its script or its items name a file that its jobs would not find."""

import os
import re
from collections.abc import Collection, Iterable, Iterator, Sequence
from itertools import chain

from coterie.features.exec.options import Options
from coterie.features.exec.placeholders import ItemKind, Template, find_shell_scripts
from coterie.features.exec.send.appends import refuse_appends
from coterie.features.exec.send.items import Items
from coterie.features.exec.send.output_paths import refuse_output_path
from coterie.features.exec.send.tree import LocalTree
from coterie.source.mentions import Mention, find_in_command, list_values
from coterie.source.missing_files import MissingFiles
from coterie_protocols.names import VOLUME_LABEL_PREFIX


def list_mentions(arguments: Sequence[str]) -> list[Mention]:
    """Return what a command and its scripts name. Raise OSError."""
    positions = set(find_shell_scripts(arguments))
    words = [argument for index, argument in enumerate(arguments) if index not in positions]
    scripts = [argument for index, argument in enumerate(arguments) if index in positions]
    return list(find_in_command(words, scripts))


def refuse_missing_files(
    options: Options, tree: LocalTree, template: Template, items: Items, inputs: Collection[str]
) -> None:
    """The tree must be packed. `inputs` are the files that travel with their items. Raise UserError or OSError."""
    mentions = list_mentions(template.arguments)
    for mention in mentions:
        refuse_output_path(mention.text, options.outputs, mention.script)
    refuse_appends(options, {mention.script for mention in mentions if mention.script}, len(items))
    if options.setup and tree.unbranched:  # the set-up may create any other file that it names
        named = find_in_command((), [options.setup])
        mentions += (mention for mention in named if _is_untracked(tree, mention.text))
    covered = list(_list_covered(options))
    if options.each_file and len(items) == 1:  # there is no other item
        covered += items
    has_volumes = any(VOLUME_LABEL_PREFIX in labels for labels in options.on)
    missing = MissingFiles(tree, covered=covered, inputs=inputs, has_volumes=has_volumes)
    missing.refuse(chain(mentions, _find_in_items(template, items, tree) if options.each or options.each_row else ()))


def _is_untracked(tree: LocalTree, path: str) -> bool:
    return os.path.isfile(path) and os.path.relpath(path, tree.root) in tree.unbranched


def _list_covered(options: Options) -> Iterator[str]:
    """The set-up may create what it mentions, as in `mkdir cache`."""
    files = (*options.each, options.each_row, options.requirements, *options.env_file, *options.secret_file)
    yield from (str(path) for path in files if path is not None)
    words = re.findall(r"[^\s'\";&|<>()=]+", options.setup or "")
    yield from (word for word in words if not os.path.isabs(word) and word.strip("./"))


def _find_in_items(template: Template, items: Iterable[str], tree: LocalTree) -> Iterator[Mention]:
    """A list can have a million items, so fill in only those that begin like a path and are not in the source tree."""
    starts = {".", "..", *os.listdir(), *(f"/{name}" for name in os.listdir("/"))}
    prefix = f"{tree.to_name('.')}/".removeprefix("./")
    for position, item in enumerate(items):
        values = item.split('"')[1::2] if template.kind is ItemKind.ROW else [item]
        for value in values:
            start = value[:1] + value[1:].partition("/")[0]
            if start in starts and prefix + value not in tree.packed:
                arguments = set(template.fill(item, position).arguments).difference(template.arguments)
                yield from (Mention(text) for argument in sorted(arguments) for text in list_values(argument))
                break
