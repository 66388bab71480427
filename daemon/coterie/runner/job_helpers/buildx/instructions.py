"""Splits a Dockerfile into instructions. Source: docs.docker.com/reference/dockerfile."""

import re
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

WORD: Final = re.compile(rb"""(?:\\.|"(?:\\.|[^"\\])*"?|'[^']*'?|\S)+""")
_LINE: Final = re.compile(rb"[ \t]*(\w+)((?:.*(?<!\\)\\[ \t\r]*\n(?:[ \t\r]*(?:#.*)?\n)*)*.*)\n|.*\n")
_CONTINUATION: Final = re.compile(rb"\\[ \t\r]*\n(?:[ \t\r]*(?:#.*)?\n)*")
_FLAGS: Final = re.compile(rb"""(?:[ \t]+--(?:[^\s"']|"[^"]*"|'[^']*')+)*""")
_HEREDOC: Final = re.compile(rb"""\d*<<-?["']?([A-Za-z_][\w.-]*)["']?""")


@dataclass(frozen=True, slots=True)
class Instruction:
    """A comment or a blank line has no `name`. `flags` starts with a space, and `text` excludes the `heredocs`."""

    name: bytes
    flags: bytes
    arguments: bytes
    text: bytes
    heredocs: bytes

    def rewrite(self, flags: bytes, arguments: bytes) -> "Instruction":
        if (flags, arguments) == (self.flags, self.arguments):
            return self
        return Instruction(self.name, flags, arguments, b"%b%b %b\n" % (self.name, flags, arguments), self.heredocs)


def parse_instructions(content: bytes) -> list[Instruction]:
    content = content.removeprefix(b"\xef\xbb\xbf").removesuffix(b"\n") + b"\n"
    instructions, position = list[Instruction](), 0
    while line := _LINE.match(content, position):
        name, text, position = (line[1] or b"").upper(), _CONTINUATION.sub(b"", line[2] or b""), line.end()
        arguments = _FLAGS.sub(b"", text, count=1)
        words = WORD.findall(arguments) if name in (b"RUN", b"COPY", b"ADD") else []
        for heredoc in filter(None, map(_HEREDOC.fullmatch, words)):
            while end := content.find(b"\n", position) + 1:
                start, position = position, end
                if content[start:end].strip(b"\t\r\n") == heredoc[1]:
                    break
        heredocs = content[line.end() : position]
        instructions.append(Instruction(name, text.removesuffix(arguments), arguments.strip(), line[0], heredocs))
    return instructions


def format_instructions(instructions: Iterable[Instruction]) -> bytes:
    return b"".join(instruction.text + instruction.heredocs for instruction in instructions)
