"""Finds the texts in a command or a script that may be paths. Nothing is executed, so a computed path is not found."""

import glob
import os
import re
from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

SCRIPT_BYTES_MAX: Final = 1024 * 1024
_SCRIPT_SUFFIXES: Final = (
    ".py",
    ".sh",
    ".bash",
    ".js",
    ".mjs",
    ".cjs",
    ".ts",
    ".rb",
    ".pl",
    ".R",
    ".lua",
    ".php",
    ".jl",
)
_SHELL: Final = re.compile(r"(ba|da|k|z|a)?sh")
_RUNNER: Final = re.compile(
    r"(python|pypy|lua)[\d.]*|(ba|da|k|z|a)?sh|source|node|deno|bun|tsx|ruby|perl|php|Rscript|julia|pytest"
    r"|\w*run|runspider|launch"
)
"""A word after which a script is executed, as in `uv run`. To `wc` or `ruff`, a script is only data."""
_QUOTED: Final = r"""'[^'\n]*'|"(?:\\.|[^"\\\n])*\""""
_SHELL_TOKEN: Final = re.compile(
    rf"""(?<!\S)\#.*|\$\(\(.*?\)\)|(?P<write>(?<![<>])>\s*)?(?P<word>(?:{_QUOTED}|\\.|[^\s'"\\;&|<>()`])+)"""
)
_LITERAL: Final = re.compile(
    r"""(?<!\S)(?:\#|//)[^\n]*|/\*\s.*?\*/|(?P<quote>\"\"\"|'''|`)(?P<long>.*?)(?P=quote)"""
    r"""|(?P<mark>["'])(?P<text>(?:\\.|(?!(?P=mark))[^\\\n])*)(?P=mark)(?P<write>,\s*(?:mode=)?["']wb?["'])?""",
    re.DOTALL,
)
"""Comments and strings, as most scripting languages write them."""
FIELD: Final = re.compile(r"[$#]?\{|\$[\w(@]|%[\d.]*[sd(]")
_OPTION: Final = re.compile(r"-\w|@|file://")


class Mention(NamedTuple):
    text: str
    script: str = ""
    """The file that has the text. It is empty for an argument."""
    is_pattern: bool = False


def find_in_command(arguments: Iterable[str], shell_scripts: Iterable[str] = ()) -> Iterator[Mention]:
    """`shell_scripts` are the values of `sh -c`. Read the scripts that the command executes too. Raise OSError."""
    commands = [list(arguments)]
    for script in shell_scripts:
        commands.append(list(_split_shell(script)))
        # Only here is a wildcard without any name, such as `*`, certain to mean files.
        unquoted = re.sub(rf"{_QUOTED}|\bcase\b.*\besac\b", "''", script, flags=re.DOTALL)
        yield from (Mention(word, is_pattern=True) for word in _split_shell(unquoted) if word in ("*", "./*", "*/*"))
    for words in commands:
        for word in words:
            yield from _find_in_word(word, "")
        for path in _find_scripts(words):
            yield Mention(path)
            yield from find_in_script(path)


def read_script(path: str) -> str:
    with open(path, "rb") as file:
        return os.fsdecode(file.read(SCRIPT_BYTES_MAX))


def find_in_script(path: str) -> Iterator[Mention]:
    """Yield the string literals, which in a shell's script are all words. Raise OSError."""
    text = read_script(path)
    shebang = re.findall(r"\w+", text.partition("\n")[0]) if text.startswith("#!") else []
    if path.endswith((".sh", ".bash")) or any(map(_SHELL.fullmatch, shebang)):
        for word in _split_shell(text):
            yield from _find_in_word(word, path)
    else:
        yield from (_build_mention(literal, path) for literal in _find_literals(text))


def list_values(word: str) -> list[str]:
    """Return an argument, and the value that it has if it is an option, such as `--in=PATH` or `-IPATH`."""
    option = _OPTION.match(word)
    return list(filter(None, (word, word.partition("=")[2], word[option.end() :] if option else "")))


def _find_in_word(word: str, script: str) -> Iterator[Mention]:
    """A word can be code, as the value of `python -c` is."""
    return (_build_mention(text, script) for text in (*list_values(word), *_find_literals(word)))


def _build_mention(text: str, script: str) -> Mention:
    """Of a template such as `rows/{name}.csv`, only the directory is known. `.*` and `*/*` are rarely about files."""
    if field := FIELD.search(text):
        text = text[: text.rfind("/", 0, field.start()) + 1]
    has_name = any(map(str.isalnum, re.sub(r"\[.*?\]", "", text)))
    return Mention(text, script, is_pattern=has_name and glob.escape(text) != text)


def _find_literals(code: str) -> Iterator[str]:
    """A file that is opened to be replaced is no input."""
    for match in _LITERAL.finditer(code):
        text = match["text"] or match["long"]
        if text and not (match["write"] and _is_below(text)):
            yield text


def _split_shell(script: str) -> Iterator[str]:
    """Yield the words without their quotes, except the files in the project that `>` replaces."""
    for match in _SHELL_TOKEN.finditer(script):
        word = match["word"] or ""
        text = re.sub(rf"({_QUOTED})|\\(.)", lambda part: part[2] or part[1][1:-1], word)
        if text and not (match["write"] and _is_below(text)):
            yield text
        if substitution := re.search(r"\$\(|`", word):
            yield from _split_shell(word[substitution.end() :].replace('"', " "))


def _is_below(path: str) -> bool:
    return not path.startswith(("/", "../"))


def _find_scripts(words: Iterable[str]) -> Iterator[str]:
    is_executed = False
    previous = ""
    for word in words:
        path = word
        if is_executed and previous == "-m":
            module = word.replace(".", "/")
            path = f"{module}/__main__.py" if os.path.isdir(module) else f"{module}.py"
        is_program = "/" in path and (not previous or path.startswith("./")) and os.access(path, os.X_OK)
        if (is_executed or is_program) and _is_script(path):
            yield path
            is_executed = False
        elif previous in ("-m", "-c", "-e") or os.path.isfile(word):
            is_executed = False
        is_executed |= bool(_RUNNER.fullmatch(os.path.basename(word)))
        previous = word


def _is_script(path: str) -> bool:
    if not _is_below(path) or not os.path.isfile(path) or not os.access(path, os.R_OK):
        return False
    with open(path, "rb") as file:
        return path.endswith(_SCRIPT_SUFFIXES) or file.read(2) == b"#!"
