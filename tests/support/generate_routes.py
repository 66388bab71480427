"""Generates docs/reference/routes.md from the routes of the control socket."""

import inspect
from itertools import groupby

from coterie.api.routes.application import OPENAPI_PATH
from coterie.api.routing import Audience, Route
from support.assembly import get_all_routes
from support.reference_pages import REFERENCE, escape, format_page, format_table, wrap

TARGET = REFERENCE / "routes.md"
INTRODUCTION = f"""\
The daemon serves HTTP on its control socket, a Unix socket. The commands and the Python API use the same routes.
`coterie config --current socket` prints the socket's path. For the system service, this lists the runs:

```sh
sudo curl --unix-socket /run/coterie/control.sock http://localhost/v1/workflows
```

`GET {OPENAPI_PATH}` returns the OpenAPI description, with the parameters, bodies and responses of each route. Errors
are problem documents (RFC 9457).

## Who may call a route

Whoever can use the socket is its *owner*: the daemon's user, root, and the group in the `socket_group` setting. The
owner may call every route, although a request fails if the machine lacks the role that it needs. The other callers use
a browser, and reach only the routes that name them in parentheses."""
CALLERS = {
    Audience.DASHBOARD: "The owner's browser, after `coterie dashboard`",
    Audience.LINK: "Anyone who has a run link, for that run",
    Audience.READER: "A signed-in person, for the repositories that the forge lets them read",
    Audience.WRITER: "A signed-in person, for the repositories that the forge lets them change",
}


def generate() -> str:
    callers = format_table(["Caller", "Meaning"], [(audience.value, CALLERS[audience]) for audience in Audience])
    blocks = [INTRODUCTION, callers]
    for prefix, routes in groupby(sorted(get_all_routes(), key=lambda route: route.path.split("/")), get_prefix):
        blocks += [f"## `{prefix}`", "\n".join(map(describe, routes))]
    return format_page("Control socket routes", "the declarations of the routes", blocks)


def get_prefix(route: Route) -> str:
    return "/".join(route.path.split("/")[:3])


def describe(route: Route) -> str:
    callers = ["owner", *(audience.value for audience in Audience if audience in route.audiences)]
    summary = inspect.getdoc(route.handler).partition("\n\n")[0]
    path = route.path.replace(":path}", "}")
    return wrap(f"**`{route.method} {path}`** ({', '.join(callers)}): {escape(summary)}", "- ")


if __name__ == "__main__":
    TARGET.write_text(generate())
