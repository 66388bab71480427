"""Refuses commands in which an item would not be data, and points out placeholders that would stay text."""

import re
from collections.abc import Collection
from typing import Final

from coterie.cli.render.output import print_message
from coterie.features.exec.placeholders import Braces, ItemKind, Template
from coterie_protocols.errors import UserError, format_truncated_list

_SHELL_HINT: Final = """pass the item as an argument: sh -c 'wc -l "$1"' sh {}"""
_ROW_SHELL_HINT: Final = (
    """pass each column as an argument: sh -c 'wc -l "$1"' sh {1}; for literal braces, double them"""
)


def check_template(template: Template, columns: Collection[str] = ()) -> None:
    """Raise UserError."""
    placeholders = template.list_placeholders(columns)
    varying = {placeholder.argument for placeholder in placeholders}
    if 0 in varying:
        raise UserError("the program's name has a placeholder", "do not quote the whole command: -- wc -l {}")
    if template.kind is ItemKind.CHUNK:
        return
    for script in template.scripts:
        _check_script(template, script, varying)
    _warn_about_inline_code(template, placeholders)
    lookalikes = template.list_lookalikes(columns)
    if lookalikes and template.kind is ItemKind.ROW:
        content = lookalikes[0].content
        raise UserError(
            f"{{{content}}} is not a column; the columns are {format_truncated_list(list(map(repr, columns)))}",
            f"the first line of a table must be its header; for literal braces, write {{{{{content}}}}}",
        )
    if names := sorted({f"{{{braces.content}}}" for braces in lookalikes if braces.argument not in template.scripts}):
        print_message(
            f"warning: {', '.join(names)} will reach the command as text; the placeholders are {{}}, {{.}}, {{/}}, "
            "{/.}, {//} and {#}, and columns need --each-row or several --each"
        )


def _check_script(template: Template, script: int, varying: Collection[int]) -> None:
    arguments = template.arguments
    hint = _ROW_SHELL_HINT if template.kind is ItemKind.ROW else _SHELL_HINT
    if script >= len(arguments) or script in varying:
        raise UserError("the shell would run each item as part of its script", hint)
    is_item_first = script + 1 == len(arguments) or script + 1 in varying
    if is_item_first and re.search(r"\$\{?[1@*]", arguments[script]) and not re.search(r"\$\{?0", arguments[script]):
        raise UserError("the shell would take the item as $0, and not as $1", hint)


def _warn_about_inline_code(template: Template, placeholders: Collection[Braces]) -> None:
    """Only a shell's script is refused, because these options mean other things to other programs."""
    arguments = template.arguments
    embedded = {index for index, content in placeholders if arguments[index] != f"{{{content}}}"}
    for option in sorted({arguments[index - 1] for index in embedded} & {"-c", "-e"}):
        print_message(
            f"warning: each item replaces the placeholder in the value of {option}; "
            "if that is code, pass the item as a separate argument"
        )
