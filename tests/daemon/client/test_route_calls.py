"""Every request in the source goes to a declared route, and its result has the type of that route's view."""

import ast
import re
from collections.abc import Iterator
from itertools import product

import pytest

from coterie.api.routing import Route
from support.assembly import get_all_routes
from support.generate_documents import SOURCE, get_document_name

METHODS = {"get": "GET", "post": "POST", "put": "PUT", "delete": "DELETE"}
STREAMS = {"_get_text", "_events", "_log", "_stream"}
WITH_METHOD = {"_call", "_request"}
CHOICES = {
    "kind": ("secret", "variable"),
    "verb": ("cancel", "pause", "resume", "retry", "rerun", "skip", "signal", "answer"),
    "action": ("heartbeat", "complete", "fail"),
}
"""The values of the variables that may be part of a path without quoting."""
SEGMENT = "{}"


class Requests:
    """The requests that the functions of a module make."""

    def __init__(self, source: str) -> None:
        tree = ast.parse(source)
        self._parents = {child: node for node in ast.walk(tree) for child in ast.iter_child_nodes(node)}
        self._functions = {node.name: node for node in tree.body if isinstance(node, ast.FunctionDef)}

    def check(self) -> Iterator[tuple[int, str]]:
        """Yield the line of each request and its problem, which is empty if there is none."""
        for call in self._parents:
            if not (isinstance(call, ast.Call) and isinstance(call.func, ast.Attribute) and call.args):
                continue
            name = call.func.attr
            if name in WITH_METHOD and isinstance(call.args[0], ast.Constant) and len(call.args) > 1:
                method, target = call.args[0].value, call.args[1]
            elif name in METHODS or name in STREAMS:
                method, target = METHODS.get(name, "GET"), call.args[0]
            else:
                continue
            is_declaration = call in getattr(self._parents[call], "decorator_list", ())
            for path in () if is_declaration else self._expand(target):
                if path.startswith("/v1/"):
                    yield call.lineno, self._find_problem(call, method, path, is_json=name in (*METHODS, "_call"))

    def _find_problem(self, call: ast.Call, method: str, path: str, is_json: bool) -> str:
        route = find_route(method, path)
        if route is None:
            return f"{method} {path} is not a route, or a variable in it is not quoted"
        if not is_json or route.view is None or self._is_unread(call):
            return ""
        expected = get_document_name(route.view)
        if expected not in re.findall(r"\w+", self._find_annotation(call)):
            return f"annotate the result of {method} {path} as {expected}"
        return ""

    def _expand(self, node: ast.expr) -> list[str]:
        """Return the possible values of a path, with SEGMENT for a quoted segment and `<code>` for unknown text."""
        match node:
            case ast.Constant(value=str(text)):
                return [text]
            case ast.JoinedStr(values=parts):
                return ["".join(texts) for texts in product(*map(self._expand, parts))]
            case ast.FormattedValue(value=value) | ast.Call(func=ast.Name(id="add_query"), args=[value, _]):
                return self._expand(value)
            case ast.IfExp(body=first, orelse=second):
                return self._expand(first) + self._expand(second)
            case ast.Call(func=ast.Name(id="quote_segment")):
                return [SEGMENT]
            case ast.Call(func=ast.Name(id=name)) if name.endswith("_path") and name in self._functions:
                if isinstance(last := self._functions[name].body[-1], ast.Return) and last.value is not None:
                    return self._expand(last.value)
            case ast.Name(id=name) if name in CHOICES:
                return list(CHOICES[name])
            case ast.Name(id=name):
                values = [
                    other.value
                    for other in ast.walk(self._find_scope(node))
                    if isinstance(other, ast.Assign) and ast.unparse(other.targets[0]) == name
                    if other.end_lineno < node.lineno
                ]
                if values:
                    return [path for value in values for path in self._expand(value)]
        return [f"<{ast.unparse(node)}>"]

    def _is_unread(self, call: ast.Call) -> bool:
        parent = self._parents[call]
        return isinstance(parent, ast.Expr) or (
            isinstance(parent, ast.Call) and ast.unparse(parent.func) == "print_json"
        )

    def _find_annotation(self, call: ast.Call) -> str:
        """Return the declared type of the variable that receives the result, or of the function that returns it."""
        node, scope = self._parents[call], self._find_scope(call)
        if isinstance(node, ast.Lambda):  # passed to a function that returns its result
            node = self._parents[self._parents[node]]
        while isinstance(node, ast.IfExp):
            node = self._parents[node]
        match node:
            case ast.AnnAssign(annotation=annotation):
                return ast.unparse(annotation)
            case ast.Return() if scope.returns is not None:
                return ast.unparse(scope.returns)
            case ast.Assign(targets=[ast.Name(id=name)]):
                for other in ast.walk(scope):
                    if isinstance(other, ast.AnnAssign) and ast.unparse(other.target) == name:
                        return ast.unparse(other.annotation)
                    if isinstance(other, ast.arg) and other.arg == name and other.annotation is not None:
                        return ast.unparse(other.annotation)
        return ""

    def _find_scope(self, node: ast.AST) -> ast.AST:
        while not isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.Module):
            node = self._parents[node]
        return node


def find_route(method: str, path: str) -> Route | None:
    routes = (route for route in get_all_routes() if route.method == method)
    return next((route for route in routes if re.sub(r"\{.*?\}", SEGMENT, route.path) == path), None)


@pytest.mark.slow
def test_the_source_calls_declared_routes_and_expects_their_documents() -> None:
    results = [
        (f"{path.relative_to(SOURCE)}:{line}", problem)
        for path in SOURCE.rglob("*.py")
        if "/v1/" in (source := path.read_text())
        for line, problem in Requests(source).check()
    ]
    assert [f"{place}: {problem}" for place, problem in results if problem] == []
    assert len(results) > 100, "the search no longer recognizes the requests"


@pytest.mark.parametrize(
    ("body", "problem"),
    [
        ('return client.get("/v1/status")', ""),
        ('path = f"/v1/workflows/{quote_segment(run)}"\n    document: RunDocument = client.get(path)', ""),
        ('return client.get("/v1/stat")', "GET /v1/stat is not a route"),
        ('return client.post("/v1/status")', "POST /v1/status is not a route"),
        ('document: RunDocument = client.get(f"/v1/workflows/{run}")', "is not quoted"),
        ('return client.get("/v1/clock")', "as ClockDocument"),
        ('document: RunDocument = client.get("/v1/status")', "as StatusDocument"),
        ('print(client.get("/v1/status")["peer"])', "as StatusDocument"),
    ],
)
def test_a_mistaken_request_is_reported(body: str, problem: str) -> None:
    [(_, found)] = Requests(f"def command(client, run) -> StatusDocument:\n    {body}").check()
    assert problem in found if problem else not found
