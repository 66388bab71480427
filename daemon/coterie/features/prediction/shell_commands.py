"""Lists the simple commands of a shell script without running it.

It accepts any text, and expands nothing. Source: POSIX.1-2024, "Shell Command Language"; bash(1).
"""

import re
from dataclasses import dataclass, field
from typing import Final, Literal

NESTING_MAX: Final = 30
SUBSTITUTION: Final = "$()"
"""What a command substitution leaves in its word."""
_SPACE: Final = re.compile(r"(?:[ \t\r]|\\\n)*(?:#[^\n]*)?")
_OPERATOR: Final = re.compile(r";;&?|;&|&&|\|[|&]?|<<[<-]?|&>>?|\d{0,4}(?:[<>]&|>[>|]|[<>](?!\())|[;&()\n]")
_PLAIN: Final = re.compile(r"""[^ \t\r\n;&|<>()'"`$\\]+""")
_QUOTED: Final = re.compile(r'[^"`$\\]+')
_LITERAL: Final = re.compile(r"\$'(?:\\.|[^'\\])*'?|\$\(\((?:[^()]|\([^()]*\))*\)\)|\$\{[^}]*\}?", re.DOTALL)
_ASSIGNMENT: Final = re.compile(r"[A-Za-z_]\w*(?:\[[^]]*\])?\+?=")
_EMPTY_PARENTHESES: Final = re.compile(r"[ \t]*\)")
_GIVES_UP: Final = re.compile(r"\s*(?:[{(][^})]{0,500}?)?\b(?:exit(?! 0)|die|fail|false)\b")
_TESTS: Final = ("[", "[[", "test", "grep")

_Block = Literal["test", "branch", "header", "subject", "pattern", "group", "subshell"]


@dataclass(slots=True)
class ShellCommand:
    """A command without its quotes, redirections and leading assignments.

    `is_conditional` is true in a branch or a function. `may_fail` is true if the script handles its failure.
    `subshells` identifies the subshells and substitutions that enclose it, outermost first.
    """

    words: list[str]
    is_conditional: bool
    may_fail: bool
    subshells: tuple[object, ...]


@dataclass(slots=True)
class Script:
    """The commands of a script in the order in which they start, and the names of the functions that it defines."""

    commands: list[ShellCommand] = field(default_factory=list[ShellCommand])
    functions: set[str] = field(default_factory=set[str])
    variables: dict[str, str] = field(default_factory=dict[str, str])
    """The last value that each variable is assigned, without expansion."""


def parse_script(text: str) -> Script:
    script = Script()
    _Parser(text, 0, script, [], 0, ()).parse()
    return script


class _Parser:
    """Parses a script, or one command substitution in it. `outer` has the blocks that enclose the substitution."""

    def __init__(
        self, text: str, position: int, script: Script, outer: list[_Block], depth: int, subshells: tuple[object, ...]
    ) -> None:
        self._text, self._position, self._script, self._depth = text, position, script, depth
        self._outer, self._subshells = outer, subshells
        self._blocks: list[_Block] = []
        self._words: list[str] = []
        self._heredocs: list[str] = []
        self._list_start = len(script.commands)
        self._is_guarded = self._awaits_function = False

    def parse(self) -> int:
        """Parse up to the end or to an unmatched parenthesis, and return the position after it."""
        while self._skip_space() < len(self._text):
            if operator := _OPERATOR.match(self._text, self._position):
                self._position = operator.end()
                if operator[0] == ")" and self._top != "pattern" and "subshell" not in self._blocks:
                    break
                self._handle_operator(operator[0])
            else:
                self._handle_word(self._read_word())
        self._end_command()
        return self._position

    @property
    def _top(self) -> _Block | None:
        return self._blocks[-1] if self._blocks else None

    def _skip_space(self) -> int:
        match = _SPACE.match(self._text, self._position)
        self._position = match.end() if match else self._position
        return self._position

    def _skip_past(self, end: str) -> str:
        start, index = self._position, self._text.find(end, self._position)
        self._position = len(self._text) if index < 0 else index + len(end)
        return self._text[start : self._position].removesuffix(end)

    def _handle_operator(self, operator: str) -> None:
        if "<" in operator or ">" in operator:
            self._skip_space()
            target = self._read_word()
            self._heredocs += [target] if operator in ("<<", "<<-") else []
        elif self._top == "pattern" and operator != "\n":
            self._blocks[-1] = "branch" if operator == ")" else "pattern"
        elif operator == "(":
            self._open_parenthesis()
        else:
            self._end_pipeline_element(operator)

    def _open_parenthesis(self) -> None:
        if match := _EMPTY_PARENTHESES.match(self._text, self._position):
            self._position, self._awaits_function = match.end(), True
            self._script.functions.update(self._words[-1:])
            self._words = []
        elif self._text.startswith("(", self._position):  # arithmetic
            self._skip_past("))")
        else:
            self._open("subshell")
            self._subshells = self._add_subshell()

    def _add_subshell(self) -> tuple[object, ...]:
        return (*self._subshells, object())[:NESTING_MAX]

    def _open(self, block: _Block) -> None:
        if len(self._blocks) < NESTING_MAX:
            self._blocks.append("branch" if block == "group" and (self._awaits_function or self._is_guarded) else block)
        self._awaits_function = False

    def _end_pipeline_element(self, operator: str) -> None:
        is_test = self._words[:1] != [] and self._words[0] in _TESTS
        is_continued = operator == "\n" and not self._words and self._list_start < len(self._script.commands)
        self._end_command()
        if operator == "\n":
            self._skip_heredocs()
        if operator == "||":
            is_handled = not _GIVES_UP.match(self._text, self._position)
            for command in self._script.commands[self._list_start :]:
                command.may_fail |= is_handled
            self._list_start, self._is_guarded = len(self._script.commands), True
        elif operator == "&&":
            self._is_guarded |= is_test
        elif operator == ")":
            while self._blocks.pop() != "subshell":
                pass
            self._subshells = self._subshells[:-1]
        elif operator not in ("|", "|&") and not is_continued:
            self._list_start, self._is_guarded = len(self._script.commands), False
        if operator.startswith((";;", ";&")) and self._blocks:
            self._blocks[-1] = "pattern"

    def _skip_heredocs(self) -> None:
        for delimiter in self._heredocs:
            while self._position < len(self._text) and self._skip_past("\n").strip() != delimiter:
                pass
        self._heredocs = []

    def _end_command(self) -> None:
        if self._words:
            blocks = (*self._outer, *self._blocks)
            self._script.commands.append(
                ShellCommand(self._words, self._is_guarded or "branch" in blocks, "test" in blocks, self._subshells)
            )
            self._words = []

    def _handle_word(self, word: str) -> None:
        if self._words[:1] in ([], ["export"], ["local"], ["readonly"]) and _ASSIGNMENT.match(word):
            name, _, value = word.partition("=")
            self._script.variables[name] = value
        if self._words == ["function"]:
            self._script.functions.add(word)
            self._words, self._awaits_function = [], True
        elif self._words:
            self._words.append(word)
        elif self._top in ("header", "subject"):
            if word == ("do" if self._top == "header" else "in"):
                self._blocks[-1] = "group" if self._top == "header" else "pattern"
        elif self._top != "pattern" or word == "esac":
            self._handle_first_word(word)

    def _handle_first_word(self, word: str) -> None:
        match word:
            case "if":
                self._open("test")
            case "then" | "else" | "elif" if self._blocks:
                self._blocks[-1] = "test" if word == "elif" else "branch"
            case "for" | "select":
                self._open("header")
            case "case":
                self._open("subject")
            case "while" | "until" | "{":
                self._open("group")
            case "fi" | "done" | "esac" | "}":
                del self._blocks[-1:]
            case "[[":
                self._skip_past("]]")
                self._words = [word]
            case _ if _ASSIGNMENT.match(word):
                if word.endswith("=") and self._text.startswith("(", self._position):  # an array
                    self._skip_past(")")
            case _ if word not in ("do", "!"):
                self._words = [word]
            case _:
                pass

    def _read_word(self) -> str:
        parts, is_quoted = list[str](), False
        while self._position < len(self._text):
            character = self._text[self._position]
            if plain := (_QUOTED if is_quoted else _PLAIN).match(self._text, self._position):
                self._position = plain.end()
                parts.append(plain[0])
            elif character == '"':
                self._position, is_quoted = self._position + 1, not is_quoted
            elif character in "'`$\\" or self._text.startswith(("<(", ">("), self._position):
                parts.append(self._read_special(character, is_quoted))
            else:
                break
        return "".join(parts)

    def _read_special(self, character: str, is_quoted: bool) -> str:
        literal = _LITERAL.match(self._text, self._position)
        if literal and not (is_quoted and literal[0].startswith("$'")):
            self._position = literal.end()
            return literal[0]
        self._position += 1
        if character == "'":
            return self._skip_past("'")
        if character == "\\":
            self._position += 1
            return self._text[self._position - 1 : self._position].replace("\n", "")
        if character == "`":
            self._parse_nested(self._skip_past("`"), 0)
        elif self._text.startswith("(", self._position):
            self._position = self._parse_nested(self._text, self._position + 1)
        else:
            return character
        return SUBSTITUTION

    def _parse_nested(self, text: str, position: int) -> int:
        if self._depth >= NESTING_MAX:
            return len(text)
        outer: list[_Block] = [*{*self._outer, *self._blocks}]
        if self._is_guarded:
            outer.append("branch")
        return _Parser(text, position, self._script, outer, self._depth + 1, self._add_subshell()).parse()
