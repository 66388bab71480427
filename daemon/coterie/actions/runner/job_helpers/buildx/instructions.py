"""Splits a Dockerfile into instructions. Source: docs.docker.com/reference/dockerfile."""

import re
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

WORD: Final = re.compile(rb"""(?:\\.|"(?:\\.|[^"\\])*"?|'[^']*'?|\S)+""")
_ESCAPE_DIRECTIVE: Final = re.compile(
    rb"(?:[ \t]*#[ \t]*(?:syntax|check)[ \t]*=.*\n)*[ \t]*#[ \t]*escape[ \t]*=[ \t]*`", re.IGNORECASE
)
_CONTINUATION: Final = rb"%b[ \t\r]*\n(?:[ \t\r]*(?:#.*)?\n)*"
_LINE: Final = rb"[ \t]*(\w+)((?:.*(?<!%b)%b)*.*)\n|.*\n"
_READS_HEREDOCS: Final = re.compile(rb"(?:ONBUILD\s+)?(?:RUN|COPY|ADD)\s", re.IGNORECASE)
_FLAGS: Final = re.compile(rb"""(?:[ \t]+--(?:[^\s"']|"[^"]*"|'[^']*')+)*""")
_HEREDOC: Final = re.compile(rb"""\d*<<(-?)["']?([A-Za-z_][\w.-]*)["']?""")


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
    escape = b"`" if _ESCAPE_DIRECTIVE.match(content) else rb"\\"
    continuation = _CONTINUATION % escape
    line_pattern = re.compile(_LINE % (escape, continuation))
    while line := line_pattern.match(content, position):
        name, text, position = (line[1] or b"").upper(), re.sub(continuation, b"", line[2] or b""), line.end()
        arguments = _FLAGS.sub(b"", text, count=1)
        words = WORD.findall(arguments) if _READS_HEREDOCS.match(name + text) else []
        for heredoc in filter(None, map(_HEREDOC.fullmatch, words)):
            while end := content.find(b"\n", position) + 1:
                start, position = position, end
                if content[start:end].rstrip(b"\r\n").lstrip(b"\t" if heredoc[1] else b"") == heredoc[2]:
                    break
        heredocs = content[line.end() : position]
        instructions.append(Instruction(name, text.removesuffix(arguments), arguments.strip(), line[0], heredocs))
    return instructions


def format_instructions(instructions: Iterable[Instruction]) -> bytes:
    return b"".join(instruction.text + instruction.heredocs for instruction in instructions)
