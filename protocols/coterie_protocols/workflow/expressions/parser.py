"""A recursive descent parser for expressions, with GitHub's limits and error messages."""

from collections.abc import Collection, Mapping
from functools import lru_cache
from typing import Final, cast

from coterie_protocols.workflow.expressions.functions import ARGUMENTS_MAX, ARITIES
from coterie_protocols.workflow.expressions.lexer import ExpressionToken, TokenKind, tokenize
from coterie_protocols.workflow.expressions.syntax import (
    Compare,
    ComparisonOperator,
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
from coterie_protocols.workflow.expressions.values import ExpressionError, build_symbol_error

_FORGE_CONTEXTS: Final = ("gitea", "forgejo", "forge")
"""What Gitea and Forgejo also call the `github` context."""
DEPTH_MAX: Final = 50
PARSE_CACHE_SIZE: Final = 4096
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

_EQUALITY_OPERATORS: Final = frozenset({TokenKind.EQUAL, TokenKind.NOT_EQUAL})
_RELATIONAL_OPERATORS: Final = frozenset(
    {TokenKind.LESS, TokenKind.LESS_EQUAL, TokenKind.GREATER, TokenKind.GREATER_EQUAL}
)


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


@lru_cache(maxsize=PARSE_CACHE_SIZE)
def _parse(source: str, contexts: frozenset[str], functions: tuple[tuple[str, Arity], ...]) -> Expression:
    return _Parser(source, contexts, {**ARITIES, **dict(functions)}).parse()


class _Parser:
    __slots__ = ("_contexts", "_depth", "_functions", "_index", "_source", "_tokens")

    def __init__(self, source: str, contexts: frozenset[str], functions: Mapping[str, Arity]) -> None:
        self._source = source
        self._tokens = tokenize(source)
        self._contexts = contexts
        self._functions = functions
        self._index = 0
        self._depth = 0

    def parse(self) -> Expression:
        if self._peek().kind is TokenKind.END:
            return Expression(self._source, None)
        tree = self._parse_expression()
        if self._peek().kind is not TokenKind.END:
            raise self._build_syntax_error()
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
            raise self._build_syntax_error()

    def _build_syntax_error(self) -> ExpressionError:
        token = self._peek()
        if token.kind is not TokenKind.END:
            return build_symbol_error("parsing", "Unexpected symbol", token.text, token.offset, self._source)
        last = self._tokens[self._index - 1]
        return build_symbol_error("parsing", "Unexpected end of expression", last.text, last.offset, self._source)

    def _increase_depth(self) -> None:
        self._depth += 1
        if self._depth > DEPTH_MAX:
            raise ExpressionError("parsing", f"Exceeded max expression depth {DEPTH_MAX}", self._peek().offset)

    def _parse_expression(self) -> Node:
        self._increase_depth()
        node = self._parse_or()
        self._depth -= 1
        return node

    def _parse_or(self) -> Node:
        first = self._parse_and()
        if self._peek().kind is not TokenKind.OR:
            return first
        self._increase_depth()
        operands = [first]
        while self._match(TokenKind.OR):
            operands.append(self._parse_and())
        self._depth -= 1
        return Logical("||", tuple(operands))

    def _parse_and(self) -> Node:
        first = self._parse_equality()
        if self._peek().kind is not TokenKind.AND:
            return first
        self._increase_depth()
        operands = [first]
        while self._match(TokenKind.AND):
            operands.append(self._parse_equality())
        self._depth -= 1
        return Logical("&&", tuple(operands))

    def _parse_equality(self) -> Node:
        node = self._parse_relational()
        while self._peek().kind in _EQUALITY_OPERATORS:
            operator = cast(ComparisonOperator, self._next().text)
            node = Compare(operator, node, self._parse_relational())
        return node

    def _parse_relational(self) -> Node:
        node = self._parse_unary()
        while self._peek().kind in _RELATIONAL_OPERATORS:
            operator = cast(ComparisonOperator, self._next().text)
            node = Compare(operator, node, self._parse_unary())
        return node

    def _parse_unary(self) -> Node:
        if not self._match(TokenKind.NOT):
            return self._parse_postfix()
        self._increase_depth()
        node = Not(self._parse_unary())
        self._depth -= 1
        return node

    def _parse_postfix(self) -> Node:
        depth = self._depth
        node, indexable = self._parse_primary()
        while indexable:
            if self._match(TokenKind.LEFT_BRACKET):
                node = self._parse_bracket(node)
            elif self._match(TokenKind.DOT):
                node = self._parse_dot(node)
            else:
                break
            self._increase_depth()
        self._depth = depth
        return node

    def _parse_bracket(self, target: Node) -> Node:
        node = Filter(target) if self._match(TokenKind.STAR) else Index(target, self._parse_expression())
        self._expect(TokenKind.RIGHT_BRACKET)
        return node

    def _parse_dot(self, target: Node) -> Node:
        if self._match(TokenKind.STAR):
            return Filter(target)
        if self._peek().kind is not TokenKind.NAME:
            raise self._build_syntax_error()
        return Index(target, Constant(self._next().text))

    def _parse_primary(self) -> tuple[Node, bool]:
        """Parse a primary expression. Return its node and whether `.` or `[` can follow it."""
        token = self._peek()
        if self._match(TokenKind.LITERAL):
            return Constant(token.value), False
        if self._match(TokenKind.NAME):
            return (self._parse_call(token) if self._match(TokenKind.LEFT_PAREN) else self._parse_context(token)), True
        if not self._match(TokenKind.LEFT_PAREN):
            raise self._build_syntax_error()
        node = self._parse_expression()
        self._expect(TokenKind.RIGHT_PAREN)
        return node, True

    def _parse_context(self, token: ExpressionToken) -> Node:
        name = "github" if token.text.lower() in _FORGE_CONTEXTS else token.text
        if name.lower() not in self._contexts:
            raise build_symbol_error("parsing", "Unrecognized named-value", token.text, token.offset, self._source)
        return Context(name, token.offset)

    def _parse_call(self, token: ExpressionToken) -> Node:
        arguments: list[Node] = []
        if not self._match(TokenKind.RIGHT_PAREN):
            arguments.append(self._parse_expression())
            while self._match(TokenKind.COMMA):
                arguments.append(self._parse_expression())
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
        raise build_symbol_error("parsing", problem, token.text, token.offset, self._source)
