"""Split the source of an expression into tokens."""

import math
from enum import Enum
from typing import Final, NamedTuple

from coterie_protocols.workflow.expressions.values import ExpressionError, build_symbol_error, parse_number

SOURCE_CHARS_MAX: Final = 21_000


class TokenKind(Enum):
    """A token type. For operators and punctuation, the value is the token's text."""

    LEFT_PAREN = "("
    RIGHT_PAREN = ")"
    LEFT_BRACKET = "["
    RIGHT_BRACKET = "]"
    COMMA = ","
    DOT = "."
    STAR = "*"
    NOT = "!"
    NOT_EQUAL = "!="
    EQUAL = "=="
    LESS = "<"
    LESS_EQUAL = "<="
    GREATER = ">"
    GREATER_EQUAL = ">="
    AND = "&&"
    OR = "||"
    LITERAL = "literal"
    NAME = "name"
    END = "end"


class ExpressionToken(NamedTuple):
    """A token of an expression. `offset` is its zero-based position in the source."""

    kind: TokenKind
    text: str
    offset: int
    value: bool | float | str | None = None


_OPERATORS: Final = {kind.value: kind for kind in TokenKind if not kind.value.isalpha()}
_BOUNDARIES: Final = frozenset("([)],.!><=&|")
_DIGITS: Final = frozenset("0123456789")
_VALUE_END_TOKENS: Final = frozenset({TokenKind.NAME, TokenKind.RIGHT_BRACKET, TokenKind.RIGHT_PAREN, TokenKind.STAR})
_LETTERS: Final = frozenset("abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ_")
_NAME_CHARACTERS: Final = _LETTERS | _DIGITS | {"-"}
_KEYWORDS: Final[dict[str, bool | float | None]] = {
    "true": True,
    "false": False,
    "null": None,
    "NaN": math.nan,
    "Infinity": math.inf,
}


def tokenize(source: str) -> list[ExpressionToken]:
    """Return the tokens of `source`, followed by an END token.

    Raise ExpressionError of kind `lexing` for an invalid token, and of kind `parsing` if the source is too long.
    """
    if len(source) > SOURCE_CHARS_MAX:
        raise ExpressionError("parsing", f"Exceeded max expression length {SOURCE_CHARS_MAX}")
    tokens: list[ExpressionToken] = []
    offset, length = 0, len(source)
    while offset < length:
        if source[offset].isspace():
            offset += 1
            continue
        token = _read_token(source, offset, tokens[-1].kind if tokens else TokenKind.END)
        tokens.append(token)
        offset += len(token.text)
    tokens.append(ExpressionToken(TokenKind.END, "", length))
    return tokens


def _read_token(source: str, offset: int, previous_kind: TokenKind) -> ExpressionToken:
    character = source[offset]
    if character == "'":
        return _read_string(source, offset)
    if character in _DIGITS or character in "+-" or (character == "." and previous_kind not in _VALUE_END_TOKENS):
        return _read_number(source, offset)
    operator = source[offset : offset + 2]
    if operator in _OPERATORS:
        return ExpressionToken(_OPERATORS[operator], operator, offset)
    if character in _OPERATORS:
        return ExpressionToken(_OPERATORS[character], character, offset)
    return _read_name(source, offset, previous_kind)


def _find_word_end(source: str, offset: int, allowed: str = "") -> int:
    """Return the offset of the next whitespace or boundary character. Characters in `allowed` do not end a word."""
    end = offset + 1
    while end < len(source):
        character = source[end]
        if (character in _BOUNDARIES and character not in allowed) or character.isspace():
            break
        end += 1
    return end


def _read_number(source: str, offset: int) -> ExpressionToken:
    text = source[offset : _find_word_end(source, offset, ".")]
    number = parse_number(text)
    if math.isnan(number):
        raise build_symbol_error("lexing", "Unexpected symbol", text, offset, source)
    return ExpressionToken(TokenKind.LITERAL, text, offset, number)


def _read_string(source: str, offset: int) -> ExpressionToken:
    end = offset + 1
    while True:
        end = source.find("'", end)
        if end < 0:
            raise build_symbol_error("lexing", "Unexpected symbol", source[offset:], offset, source)
        if source[end + 1 : end + 2] != "'":
            break
        end += 2
    text = source[offset : end + 1]
    return ExpressionToken(TokenKind.LITERAL, text, offset, text[1:-1].replace("''", "'"))


def _read_name(source: str, offset: int, previous_kind: TokenKind) -> ExpressionToken:
    text = source[offset : _find_word_end(source, offset)]
    if text in _KEYWORDS and previous_kind is not TokenKind.DOT:
        return ExpressionToken(TokenKind.LITERAL, text, offset, _KEYWORDS[text])
    if text[0] not in _LETTERS or not _NAME_CHARACTERS.issuperset(text):
        raise build_symbol_error("lexing", "Unexpected symbol", text, offset, source)
    return ExpressionToken(TokenKind.NAME, text, offset)
