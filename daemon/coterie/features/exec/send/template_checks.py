"""Refuses commands in which an item would not be data, or a placeholder would stay text."""

import posixpath
import re
from collections.abc import Collection, Sequence
from typing import Final

from coterie.cli.render.output import print_message
from coterie.features.exec.placeholders import Braces, ItemKind, Template
from coterie_protocols.errors import UserError, format_truncated_list

_INTERPRETER: Final = re.compile(r"(python|pypy|lua)[\d.]*|node|bun|ruby|perl|Rscript|julia")
_CODE_OPTIONS: Final = ("-c", "-e")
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
    code = _find_inline_code(template.arguments)
    _check_inline_code(template, placeholders, code)
    lookalikes = template.list_lookalikes(columns)
    if lookalikes and template.kind is ItemKind.ROW:
        content = lookalikes[0].content
        raise UserError(
            f"{{{content}}} is not a column; the columns are {format_truncated_list(list(map(repr, columns)))}",
            f"the first line of a table must be its header; for literal braces, write {{{{{content}}}}}",
        )
    for index, content in lookalikes:
        if index not in template.scripts and index not in code and not _is_quantifier(template, index, content):
            raise UserError(
                f"{{{content}}} would reach the command as text; the placeholders are {{}}, {{.}}, {{/}}, {{/.}}, "
                "{//} and {#}",
                "columns need --each-row or several --each; if you mean that text, put it in the script of `sh -c`",
            )


def _is_quantifier(template: Template, index: int, content: str) -> bool:
    """As in the regular expression `[0-9]{4}`."""
    repeated = r"[])]|\\\w" if content == "1" else r"[]).*]|[^\W_]"
    return content.isdecimal() and bool(re.search(rf"({repeated})\{{{content}\}}", template.arguments[index]))


def _check_script(template: Template, script: int, varying: Collection[int]) -> None:
    arguments = template.arguments
    hint = _ROW_SHELL_HINT if template.kind is ItemKind.ROW else _SHELL_HINT
    if script >= len(arguments) or script in varying:
        raise UserError("the shell would run each item as part of its script", hint)
    is_item_first = script + 1 == len(arguments) or script + 1 in varying
    if is_item_first and re.search(r"\$\{?[1@*]", arguments[script]) and not re.search(r"\$\{?0", arguments[script]):
        raise UserError("the shell would take the item as $0, and not as $1", hint)


def _find_inline_code(arguments: Sequence[str]) -> set[int]:
    """Return the index of each argument that a known interpreter runs."""
    code: set[int] = set()
    is_option = False
    for index, argument in enumerate(arguments):
        if is_option and argument in _CODE_OPTIONS:
            code.add(index + 1)
        is_interpreter = bool(_INTERPRETER.fullmatch(posixpath.basename(argument)))
        is_option = is_interpreter or (is_option and argument.startswith("-"))
    return code


def _check_inline_code(template: Template, placeholders: Collection[Braces], code: Collection[int]) -> None:
    """To other programs, such as `grep`, these options can mean something else."""
    arguments = template.arguments
    embedded = {index for index, content in placeholders if arguments[index] != f"{{{content}}}"}
    if not embedded.isdisjoint(code):
        raise UserError(
            "the interpreter would run each item as part of its code",
            "pass the item as a separate argument: python3 -c 'import sys; print(sys.argv[1])' {}; "
            "for literal braces, put the code in a file",
        )
    for option in sorted({arguments[index - 1] for index in embedded}.intersection(_CODE_OPTIONS)):
        print_message(
            f"warning: each item replaces the placeholder in the value of {option}; "
            "if that is code, pass the item as a separate argument"
        )
