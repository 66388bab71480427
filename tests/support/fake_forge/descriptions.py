"""Validates requests and responses against the published API descriptions."""

import json
import re
import sys
from functools import cache
from pathlib import Path
from typing import Any

import graphql
from jsonschema import Draft202012Validator

GITEA_DIR = Path(sys.prefix, "share", "gitea")
GITHUB_DIR = Path(sys.prefix, "share", "github")
MULTI_SEGMENT_PARAMETERS = ("path", "filepath", "ref")
"""Path parameters that may contain slashes."""


def match_route(template: str, route: str) -> dict[str, str] | None:
    """Return the parameters of a route such as `GET /repos/acme/app`, or None if it does not match the template."""
    match = _compile_template(template).fullmatch(route)
    return match.groupdict() if match else None


@cache
def _compile_template(template: str) -> re.Pattern[str]:
    parts = re.split(r"\{(\w+)\}", template)
    names = [f"(?P<{name}>{'.+' if name in MULTI_SEGMENT_PARAMETERS else '[^/]+'})" for name in parts[1::2]]
    return re.compile("".join(map("".join, zip(map(re.escape, parts[::2]), [*names, ""], strict=True))))


def read_github_file(name: str) -> str:
    """Return a file that `install_github` has installed."""
    return _read_installed(GITHUB_DIR / name)


def _read_installed(path: Path) -> str:
    assert path.exists(), f"{path} is missing; install it with `make descriptions`"
    return path.read_text()


@cache
def load_graphql_schema() -> graphql.GraphQLSchema:
    return graphql.build_schema(read_github_file("schema.graphql"), assume_valid=True, no_location=True)


class ApiDescription:
    """The routes and schemas of one API."""

    def __init__(self, name: str) -> None:
        self.spec = json.loads(_read_installed((GITHUB_DIR if name == "github" else GITEA_DIR) / f"{name}.json"))
        self._validators: dict[str, Draft202012Validator] = {}

    def find_template(self, route: str) -> str:
        """Return the matching template with the fewest parameters, or an empty string if the route is not described."""
        matching = [template for template in self.spec["routes"] if match_route(template, route) is not None]
        return min(matching, key=lambda template: template.count("{"), default="")

    def validate_request(self, template: str, query: dict[str, str], body: object) -> list[str]:
        """Return the validation errors of a request."""
        operation = self.spec["routes"][template]
        errors = [f"{template} knows no ?{name}=" for name in query if name not in operation["query"]]
        for name, text in query.items():
            value = int(text) if text.isdigit() else {"true": True, "false": False}.get(text, text)
            errors += self._validate(f"{template}?{name}", operation["query"].get(name), value)
        return errors + self._validate(f"{template} body", operation["body"], body)

    def validate_response(self, template: str, status: int, document: object) -> list[str]:
        """Return the validation errors of a 2xx response. Other status codes are not described in detail."""
        responses = self.spec["routes"][template]["answers"]
        if not 200 <= status < 300:
            return []
        if str(status) not in responses and "2XX" not in responses:
            return [f"{template} never responds with status {status}"]
        return self._validate(f"{template} {status}", responses.get(str(status), responses.get("2XX")), document)

    def fill_required(self, name: str, fields: dict[str, Any]) -> dict[str, Any]:
        """Return `fields` with an empty value added for each missing required property of schema `name`."""
        schema = self.spec["schemas"][name]
        schema = next((option for option in schema.get("anyOf", ()) if "properties" in option), schema)
        required = {key: self._make_empty_value(schema["properties"][key]) for key in schema.get("required", ())}
        return {**required, **fields}

    def _make_empty_value(self, schema: dict[str, Any]) -> Any:
        if "$ref" in schema:
            name = schema["$ref"].rpartition("/")[2]
            referenced = self.spec["schemas"][name]
            return self.fill_required(name, {}) if "properties" in referenced else self._make_empty_value(referenced)
        if "enum" in schema:
            return schema["enum"][0]
        if "anyOf" in schema or "oneOf" in schema or "allOf" in schema:
            return self._make_empty_value((schema.get("anyOf") or schema.get("oneOf") or schema["allOf"])[0])
        empty = {"string": "", "integer": 0, "number": 0, "boolean": False, "array": [], "null": None, "object": {}}
        if schema.get("type") == "object":
            return {key: self._make_empty_value(schema["properties"][key]) for key in schema.get("required", ())}
        return empty[schema.get("type", "null")]

    def _validate(self, location: str, schema: Any, value: object) -> list[str]:
        if schema is None or schema == {}:
            return []
        if location not in self._validators:
            self._validators[location] = Draft202012Validator({**schema, "schemas": self.spec["schemas"]})
        return [
            f"{location}{error.json_path[1:]}: {error.message[:300]}"
            for error in self._validators[location].iter_errors(value)
        ]
