"""A recursive descent parser for expressions, with GitHub's limits and error messages."""

from collections.abc import Collection, Mapping
from functools import lru_cache
from typing import Final, cast

from coterie_protocols.workflow.expressions.functions import ARGUMENTS_MAX, ARITIES
from coterie_protocols.workflow.expressions.lexer import ExpressionToken, TokenKind, tokens_of
from coterie_protocols.workflow.expressions.syntax import (
    Compare,
    CompareSign,
    Constant,
    Context,
    Expression,
    ExpressionCall,
    Filter,
    Index,
    Logical,
    Node,
    Not,
)
from coterie_protocols.workflow.expressions.values import ExpressionError, located

DEPTH_MAX: Final = 50
PARSED_MAX: Final = 4096
"""The size of the cache of parsed expressions. A matrix evaluates the same few expressions many times."""

Arity = tuple[int, int]

CONTEXTS: Final = frozenset(
    {
        "github",
        "env",
        "vars",
        "job",
        "jobs",
        "steps",
        "runner",
        "secrets",
        "strategy",
        "matrix",
        "needs",
        "inputs",
    }
)
HOST_FUNCTIONS: Final[Mapping[str, Arity]] = {
    "success": (0, ARGUMENTS_MAX),
    "failure": (0, ARGUMENTS_MAX),
    "always": (0, 0),
    "cancelled": (0, 0),
    "hashfiles": (1, ARGUMENTS_MAX),
}
"""The functions that the caller must supply, because they depend on the job and its files."""

_EQUALITIES: Final = frozenset({TokenKind.EQUAL, TokenKind.NOT_EQUAL})
_ORDERS: Final = frozenset({TokenKind.LESS, TokenKind.LESS_EQUAL, TokenKind.GREATER, TokenKind.GREATER_EQUAL})


def parse_expression(
    source: str,
    contexts: Collection[str] = CONTEXTS,
    functions: Mapping[str, Arity] = HOST_FUNCTIONS,
) -> Expression:
    """Parse an expression, written without `${{ }}`.

    `contexts` lists the allowed contexts. `functions` maps the allowed functions, in addition to the built-in ones, to
    their minimum and maximum argument counts. All names are in lower case. Raise ExpressionError of kind `lexing` or
    `parsing` if the expression is invalid.
    """
    return _parse(source, frozenset(contexts), tuple(sorted(functions.items())))


@lru_cache(maxsize=PARSED_MAX)
def _parse(source: str, contexts: frozenset[str], functions: tuple[tuple[str, Arity], ...]) -> Expression:
    return _Parser(source, contexts, {**ARITIES, **dict(functions)}).parse()


class _Parser:
    __slots__ = ("_contexts", "_depth", "_functions", "_index", "_source", "_tokens")

    def __init__(self, source: str, contexts: frozenset[str], functions: Mapping[str, Arity]) -> None:
        self._source = source
        self._tokens = tokens_of(source)
        self._contexts = contexts
        self._functions = functions
        self._index = 0
        self._depth = 0

    def parse(self) -> Expression:
        if self._peek().kind is TokenKind.END:
            return Expression(self._source, None)
        tree = self._expression()
        if self._peek().kind is not TokenKind.END:
            raise self._unexpected()
        return Expression(self._source, tree)

    def _peek(self) -> ExpressionToken:
        return self._tokens[self._index]

    def _next(self) -> ExpressionToken:
        token = self._tokens[self._index]
        self._index += 1
        return token

    def _match(self, kind: TokenKind) -> bool:
        matched = self._peek().kind is kind
        self._index += matched
        return matched

    def _expect(self, kind: TokenKind) -> None:
        if not self._match(kind):
            raise self._unexpected()

    def _unexpected(self) -> ExpressionError:
        token = self._peek()
        if token.kind is not TokenKind.END:
            return located("parsing", "Unexpected symbol", token.text, token.offset, self._source)
        last = self._tokens[self._index - 1]
        return located("parsing", "Unexpected end of expression", last.text, last.offset, self._source)

    def _deeper(self) -> None:
        self._depth += 1
        if self._depth > DEPTH_MAX:
            raise ExpressionError("parsing", f"Exceeded max expression depth {DEPTH_MAX}", self._peek().offset)

    def _expression(self) -> Node:
        self._deeper()
        node = self._or()
        self._depth -= 1
        return node

    def _or(self) -> Node:
        first = self._and()
        if self._peek().kind is not TokenKind.OR:
            return first
        self._deeper()
        operands = [first]
        while self._match(TokenKind.OR):
            operands.append(self._and())
        self._depth -= 1
        return Logical("||", tuple(operands))

    def _and(self) -> Node:
        first = self._equality()
        if self._peek().kind is not TokenKind.AND:
            return first
        self._deeper()
        operands = [first]
        while self._match(TokenKind.AND):
            operands.append(self._equality())
        self._depth -= 1
        return Logical("&&", tuple(operands))

    def _equality(self) -> Node:
        node = self._order()
        while self._peek().kind in _EQUALITIES:
            operator = cast(CompareSign, self._next().text)
            node = Compare(operator, node, self._order())
        return node

    def _order(self) -> Node:
        node = self._unary()
        while self._peek().kind in _ORDERS:
            operator = cast(CompareSign, self._next().text)
            node = Compare(operator, node, self._unary())
        return node

    def _unary(self) -> Node:
        if not self._match(TokenKind.NOT):
            return self._indexed()
        self._deeper()
        node = Not(self._unary())
        self._depth -= 1
        return node

    def _indexed(self) -> Node:
        depth = self._depth
        node, indexable = self._primary()
        while indexable:
            if self._match(TokenKind.LEFT_BRACKET):
                node = self._bracket(node)
            elif self._match(TokenKind.DOT):
                node = self._dot(node)
            else:
                break
            self._deeper()
        self._depth = depth
        return node

    def _bracket(self, target: Node) -> Node:
        node = Filter(target) if self._match(TokenKind.STAR) else Index(target, self._expression())
        self._expect(TokenKind.RIGHT_BRACKET)
        return node

    def _dot(self, target: Node) -> Node:
        if self._match(TokenKind.STAR):
            return Filter(target)
        if self._peek().kind is not TokenKind.NAME:
            raise self._unexpected()
        return Index(target, Constant(self._next().text))

    def _primary(self) -> tuple[Node, bool]:
        """Parse a primary expression. Return its node and whether `.` or `[` can follow it."""
        token = self._peek()
        if self._match(TokenKind.LITERAL):
            return Constant(token.value), False
        if self._match(TokenKind.NAME):
            return (self._call(token) if self._match(TokenKind.LEFT_PAREN) else self._context(token)), True
        if not self._match(TokenKind.LEFT_PAREN):
            raise self._unexpected()
        node = self._expression()
        self._expect(TokenKind.RIGHT_PAREN)
        return node, True

    def _context(self, token: ExpressionToken) -> Node:
        if token.text.lower() not in self._contexts:
            raise located("parsing", "Unrecognized named-value", token.text, token.offset, self._source)
        return Context(token.text, token.offset)

    def _call(self, token: ExpressionToken) -> Node:
        arguments: list[Node] = []
        if not self._match(TokenKind.RIGHT_PAREN):
            arguments.append(self._expression())
            while self._match(TokenKind.COMMA):
                arguments.append(self._expression())
            self._expect(TokenKind.RIGHT_PAREN)
        self._check_call(token, len(arguments))
        return ExpressionCall(token.text.lower(), tuple(arguments), token.offset)

    def _check_call(self, token: ExpressionToken, count: int) -> None:
        arity = self._functions.get(token.text.lower())
        if arity is None:
            problem = "Unrecognized function"
        elif count < arity[0]:
            problem = "Too few parameters supplied"
        elif count > arity[1]:
            problem = "Too many parameters supplied"
        elif token.text.lower() == "case" and count % 2 == 0:
            problem = "Even number of parameters supplied, requires an odd number of parameters"
        else:
            return
        raise located("parsing", problem, token.text, token.offset, self._source)
