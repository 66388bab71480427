"""The `coterie mcp` command."""

import os
import signal
import sys
from pathlib import Path
from typing import Final

import click

from coterie.cli.lazy import CommandGroup
from coterie.cli.render.output import print_message
from coterie.system.installation import format_install_command
from coterie.system.locations import parse_remote_socket
from coterie_protocols.errors import UserError

MCP_MODULES: Final = ("mcp", "mcp_types")
EPILOG: Final = """\b
Example:  claude mcp add coterie -- coterie mcp
          coterie mcp --read-only
"""

socket_option = click.option(
    "--socket", type=click.Path(path_type=Path), metavar="PATH", help="Path of the daemon's control socket."
)
token_file_option = click.option(
    "--token-file",
    type=click.Path(path_type=Path),
    metavar="FILE",
    help="File with the bearer token for HTTP clients.  [default: a new token on each start]",
)


@click.group("mcp", cls=CommandGroup, epilog=EPILOG, invoke_without_command=True, subcommand_metavar="[start]")
@socket_option
@click.option("--read-only", is_flag=True, help="Omit the tools that start, rerun or cancel runs.")
@click.option(
    "--tools",
    "extra_tools",
    type=click.Choice(["p2p"]),
    multiple=True,
    help="Enable extra tools. p2p: the tools of earlier peer-to-peer libraries.",
)
@click.option(
    "--http",
    "port",
    type=click.IntRange(0, 65535),
    metavar="PORT",
    help="Serve HTTP on this port of 127.0.0.1 instead of using stdio.",
)
@token_file_option
def mcp(
    socket: Path | None, read_only: bool, extra_tools: tuple[str, ...], port: int | None, token_file: Path | None
) -> None:
    """Let an agent run workflows and read their results.

    The agent starts this command and communicates with it over standard input and output, using the Model Context
    Protocol. Requires the Python package `mcp`.
    """
    if click.get_current_context().invoked_subcommand is None:
        _serve(socket, read_only, "p2p" in extra_tools, port, token_file)


@mcp.command("start", epilog="Example:  coterie mcp start --port 8000 --token-file token")
@socket_option
@click.option(
    "--port", type=click.IntRange(0, 65535), default=8000, show_default=True, help="Port of 127.0.0.1 to listen on."
)
@token_file_option
def start(socket: Path | None, port: int, token_file: Path | None) -> None:
    """Serve the tools over HTTP, like `coterie mcp --http PORT --tools p2p`."""
    group_options = (click.get_current_context().parent or click.get_current_context()).params
    token_file = token_file or group_options["token_file"]
    _serve(socket or group_options["socket"], group_options["read_only"], True, port, token_file)


def _serve(socket: Path | None, read_only: bool, with_p2p: bool, port: int | None, token_file: Path | None) -> None:
    if token_file and port is None:
        raise UserError("--token-file requires --http", "add --http PORT, or omit --token-file")
    try:
        from coterie.features.agents.server import build_server, serve
    except ModuleNotFoundError as error:
        if (error.name or "").partition(".")[0] not in MCP_MODULES:
            raise
        raise UserError(
            f"the Model Context Protocol library is not installed: {error}",
            f"install it: {format_install_command('mcp')}",
        ) from None

    if socket_path := socket or click.get_current_context().find_root().params.get("socket"):
        # The `coterie.p2p` tools also use the variable.
        os.environ["COTERIE_SOCKET"] = str(parse_remote_socket(socket_path) or socket_path.absolute())
    signal.signal(signal.SIGINT, signal.SIG_DFL)  # no state to save, and the stdin thread cannot be interrupted
    server = build_server(read_only=read_only, with_p2p=with_p2p)
    if port is not None:
        from coterie.features.agents.http_server import serve_http

        serve_http(server, port, token_file)
        return
    if sys.stdin.isatty():
        print_message(
            "waiting for an agent on standard input; press Ctrl-C to exit. For setup, see: coterie mcp --help"
        )
    serve(server)
