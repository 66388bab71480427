"""A minimal GraphQL executor that supports aliases, arguments, variables, inline fragments and @include.

Fields and arguments are validated against GitHub's schema.
"""

import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Any

TOKEN = re.compile(r'"(?:[^"\\]|\\.)*"|\.\.\.|[A-Za-z_]\w*|-?\d+|[{}()\[\]:!$@=]')


class QueryError(Exception):
    """An error that invalidates the whole query."""


@dataclass
class Selection:
    """A field, or an inline fragment if `on` names a type."""

    name: str
    alias: str = ""
    on: str = ""
    arguments: dict[str, Any] = field(default_factory=dict)
    children: list["Selection"] = field(default_factory=list)


class QueryParser:
    """Parses a query and substitutes its variables."""

    def __init__(self, query: str, variables: dict[str, Any]) -> None:
        self.tokens = TOKEN.findall(query)
        self.variables = variables

    def parse_query(self) -> list[Selection]:
        """Parse the whole query and return its top-level selections."""
        while self.tokens[0] != "{":  # skip the operation name and variable definitions
            self.tokens.pop(0)
        return self.parse_selections()

    def parse_selections(self) -> list[Selection]:
        """Parse a selection set in braces."""
        selections = []
        self.expect("{")
        while self.tokens[0] != "}":
            selection, is_included = self.parse_selection()
            if is_included:
                selections.append(selection)
        self.expect("}")
        return selections

    def parse_selection(self) -> tuple[Selection, bool]:
        """Parse a field or fragment. Return it and whether its directives include it."""
        name = self.tokens.pop(0)
        if name == "...":
            self.expect("on")
            return Selection("", on=self.tokens.pop(0), children=self.parse_selections()), True
        selection, is_included = Selection(name, alias=name), True
        if self.tokens[0] == ":":
            self.expect(":")
            selection.name = self.tokens.pop(0)
        if self.tokens[0] == "(":
            selection.arguments = self.parse_pairs("(", ")")
        while self.tokens[0] == "@":
            _, directive = self.tokens.pop(0), self.tokens.pop(0)
            is_included = is_included and self.parse_pairs("(", ")")["if"] == (directive == "include")
        if self.tokens[0] == "{":
            selection.children = self.parse_selections()
        return selection, is_included

    def parse_pairs(self, opening: str, closing: str) -> dict[str, Any]:
        """Parse `name: value` pairs between two delimiters."""
        self.expect(opening)
        pairs = {}
        while self.tokens[0] != closing:
            name = self.tokens.pop(0)
            self.expect(":")
            pairs[name] = self.parse_value()
        self.expect(closing)
        return pairs

    def parse_value(self) -> Any:
        """Parse a value. Enum values are returned as strings."""
        token = self.tokens[0]
        if token == "{":
            return self.parse_pairs("{", "}")
        self.tokens.pop(0)
        if token == "[":
            items = []
            while self.tokens[0] != "]":
                items.append(self.parse_value())
            self.expect("]")
            return items
        if token == "$":
            name = self.tokens.pop(0)
            if name not in self.variables:
                raise QueryError(f"Variable ${name} was not provided")
            return self.variables[name]
        if token.startswith('"'):
            return token[1:-1]
        return (
            int(token)
            if token.lstrip("-").isdigit()
            else {"true": True, "false": False, "null": None}.get(token, token)
        )

    def expect(self, token: str) -> None:
        """Consume `token`, or raise QueryError if it is not next."""
        if not self.tokens or self.tokens.pop(0) != token:
            raise QueryError(f"Parse error: expected {token}")


@dataclass
class QueryExecutor:
    """Resolves a query. Objects are dicts with a `__typename`, and a field may be a function of its arguments."""

    types: dict[str, Any]
    errors: list[dict[str, Any]] = field(default_factory=list)

    def run(self, query: str, variables: dict[str, Any], root: dict[str, Any]) -> dict[str, Any]:
        """Execute the query and return the response document."""
        try:
            data = self.select(QueryParser(query, variables).parse_query(), root, "Query", [])
        except QueryError as error:
            return {"errors": [{"message": str(error)}]}
        return {"data": data, **({"errors": self.errors} if self.errors else {})}

    def select(
        self, selections: list[Selection], source: dict[str, Any], declared_type: str, path: list[Any]
    ) -> dict[str, Any]:
        """Return the selected fields of an object."""
        result: dict[str, Any] = {}
        for selection in selections:
            if selection.on:
                if selection.on in (source["__typename"], declared_type):
                    result |= self.select(selection.children, source, selection.on, path)
                continue
            type_name, value = self.resolve_field(selection, source, declared_type)
            result[selection.alias] = self.complete_value(selection, value, type_name, [*path, selection.alias])
        return result

    def resolve_field(self, selection: Selection, source: dict[str, Any], declared_type: str) -> tuple[str, Any]:
        """Return the type name and value of a field."""
        definition = self.types[declared_type].get(selection.name)
        if definition is None:
            raise QueryError(f"Field '{selection.name}' doesn't exist on type '{declared_type}'")
        type_name, arguments = definition
        if unknown := set(selection.arguments) - set(arguments):
            raise QueryError(f"Field '{selection.name}' doesn't accept argument '{unknown.pop()}'")
        if missing := [
            name
            for name, argument_type in arguments.items()
            if argument_type.endswith("!") and selection.arguments.get(name) is None
        ]:
            raise QueryError(f"Field '{selection.name}' is missing required arguments: {missing[0]}")
        value = source[selection.name]
        return re.sub(r"[\[\]!]", "", type_name), value(**selection.arguments) if isinstance(value, Callable) else value

    def complete_value(self, selection: Selection, value: Any, type_name: str, path: list[Any]) -> Any:
        """Apply the nested selections to a value. An exception becomes null and is added to `errors`."""
        if isinstance(value, Exception):
            kind = {"type": value.args[1]} if len(value.args) > 1 else {}
            self.errors.append({**kind, "path": path, "message": value.args[0]})
            return None
        if isinstance(value, list):
            return [self.complete_value(selection, item, type_name, [*path, index]) for index, item in enumerate(value)]
        return self.select(selection.children, value, type_name, path) if isinstance(value, dict) else value


def find_argument_values(name: str, selections: list[Selection]) -> Iterator[Any]:
    """Yield all values that a query passes for arguments with this name."""
    for selection in selections:
        if name in selection.arguments:
            yield selection.arguments[name]
        yield from find_argument_values(name, selection.children)
