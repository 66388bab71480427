"""Lists the public interface, one item per line: commands, options, settings, Python names, routes and MCP tools.

In `tests`, `python -m compat.surface > compat/surface-RELEASE.txt` writes the list of a release. Remove the
lines that the enums of `coterie.p2p` inherit from `str` and `Enum`, because they depend on the Python version.
"""

import dataclasses
import importlib
import inspect
import re
from collections.abc import Iterator
from pathlib import Path

import click
import trio
import yaml

import coterie
import coterie.p2p
from coterie.cli.main import coterie as program
from coterie.features.agents.server import build_server
from support.assembly import get_complete_api

SETTINGS = Path(__file__).resolve().parents[2] / "config/coterie.yaml"
CORE = {
    "merkle_clock": "MerkleClock",
    "fibonacci_heap": "FibonacciHeap",
    "priority_queue": "WorkflowPriorityQueue",
}


def list_commands(command, path="coterie") -> Iterator[str]:
    yield f"command {path}"
    for parameter in command.params:
        if isinstance(parameter, click.Argument):
            yield f"argument {path} {parameter.name}"
        else:
            yield from (f"option {path} {flag}" for flag in (*parameter.opts, *parameter.secondary_opts))
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            yield from list_commands(command.get_command(context, name), f"{path} {name}")


def list_settings() -> Iterator[str]:
    for name, value in yaml.safe_load(SETTINGS.read_text()).items():
        yield f"setting {name} is {value!r}"


def list_python_names() -> Iterator[str]:
    for name in coterie.__all__:
        yield from list_members(f"python coterie.{name}", getattr(coterie, name))
    for name in coterie.p2p.__all__:
        yield from list_members(f"python coterie.p2p.{name}", getattr(coterie.p2p, name))
    for module, name in CORE.items():
        value = getattr(importlib.import_module(f"coterie_protocols.{module}"), name)
        yield from list_members(f"python coterie_protocols.{module}.{name}", value)


def list_members(path, value) -> Iterator[str]:
    yield path
    yield from list_parameters(path, value)
    if inspect.isclass(value):
        if dataclasses.is_dataclass(value):
            yield from (f"{path}.{field.name}" for field in dataclasses.fields(value))
        for name, member in inspect.getmembers(value):
            if not name.startswith("_"):
                yield f"{path}.{name}"
                yield from list_parameters(f"{path}.{name}", member)


def list_parameters(path, value) -> Iterator[str]:
    if callable(value):
        try:
            parameter_names = inspect.signature(value).parameters
        except (TypeError, ValueError):  # built in, without a signature
            return
        yield from (f"{path}({name})" for name in parameter_names if name != "self")


def list_routes() -> Iterator[str]:
    api = get_complete_api().app.openapi()
    schemas = api["components"]["schemas"]
    for path, methods in api["paths"].items():
        for method, operation in methods.items():
            route = f"route {method.upper()} {re.sub('{.*?}', '{}', path)}"
            yield route
            for parameter in operation.get("parameters", []):
                if parameter["in"] != "path":
                    yield f"{route} {parameter['in']} {parameter['name']}"
            for body in operation.get("requestBody", {}).get("content", {}).values():
                yield from (f"{route} takes {field}" for field in list_fields(body.get("schema", {}), schemas))
            for code, response in operation["responses"].items():
                for body in response.get("content", {}).values() if code.startswith("2") else ():
                    yield from (f"{route} gives {field}" for field in list_fields(body.get("schema", {}), schemas))


def list_fields(schema, schemas, seen=()) -> Iterator[str]:
    if "$ref" in schema:
        name = schema["$ref"].rsplit("/", 1)[-1]
        if name not in seen:
            yield from list_fields(schemas[name], schemas, (*seen, name))
    for part in (subschema for key in ("anyOf", "allOf", "oneOf") for subschema in schema.get(key, [])):
        yield from list_fields(part, schemas, seen)
    if "items" in schema:
        yield from (f"[].{field}" for field in list_fields(schema["items"], schemas, seen))
    for name, value in schema.get("properties", {}).items():
        yield name
        yield from (f"{name}.{field}" for field in list_fields(value, schemas, seen))


def list_mcp_tools() -> Iterator[str]:
    for tool in trio.run(build_server(with_p2p=True).list_tools):
        yield f"mcp {tool.name}"
        yield from (f"mcp {tool.name}({name})" for name in tool.input_schema.get("properties", {}))


def collect_surface() -> set[str]:
    return {*list_commands(program), *list_settings(), *list_python_names(), *list_routes(), *list_mcp_tools()}


if __name__ == "__main__":
    print(*sorted(collect_surface()), sep="\n")
