"""`coterie mcp`."""

import os
import signal
import sys
from pathlib import Path
from typing import Final

import click

from coterie.cli.render.output import say
from coterie.p2p.commands import chosen_socket
from coterie_protocols.errors import UserError

LIBRARY: Final = ("mcp", "mcp_types")
EPILOG: Final = """\b
Example:  claude mcp add coterie -- coterie mcp
          coterie mcp --read-only
"""


@click.command("mcp", epilog=EPILOG)
@click.option("--socket", type=click.Path(path_type=Path), metavar="PATH", help="Control socket of the daemon.")
@click.option("--read-only", is_flag=True, help="Leave out the tools that run, rerun or cancel anything.")
@click.option(
    "--tools",
    "more",
    type=click.Choice(["p2p"]),
    multiple=True,
    help="Add tools. p2p: those of earlier peer-to-peer libraries.",
)
@click.option(
    "--http",
    "port",
    type=click.IntRange(0, 65535),
    metavar="PORT",
    help="Serve HTTP at a port of 127.0.0.1 instead.",
)
@click.option(
    "--token-file",
    type=click.Path(path_type=Path),
    metavar="FILE",
    help="The token that agents send over HTTP  [default: a new one each time]",
)
def mcp(socket: Path | None, read_only: bool, more: tuple[str, ...], port: int | None, token_file: Path | None) -> None:
    """Let an agent run workflows and read their results.

    The agent starts this command, and speaks the Model Context Protocol with it on standard input and output. The
    library for that comes with `coterie[mcp]`.
    """
    if token_file and port is None:
        raise UserError("--token-file is for agents that come over HTTP", "add --http PORT, or leave it out")
    try:
        from coterie.agents.server import build_server, serve
    except ModuleNotFoundError as error:
        if (error.name or "").partition(".")[0] not in LIBRARY:
            raise
        raise UserError(
            f"the library for the Model Context Protocol is missing: {error}",
            "install it where this command is: pip install 'coterie[mcp]'",
        ) from None

    if chosen := chosen_socket(socket):
        os.environ["COTERIE_SOCKET"] = str(chosen.absolute())  # the tools of `coterie.p2p` look there, too
    signal.signal(signal.SIGINT, signal.SIG_DFL)  # nothing is lost, and a thread that reads input cannot be woken
    server = build_server(read_only=read_only, with_p2p="p2p" in more)
    if port is not None:
        from coterie.agents.http_server import serve_http

        serve_http(server, port, token_file)
        return
    if sys.stdin.isatty():
        say("waiting for an agent on standard input; Ctrl-C ends this. How agents start it: coterie mcp --help")
    serve(server)
