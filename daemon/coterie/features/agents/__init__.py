"""`coterie mcp`, a Model Context Protocol (MCP) server for agents. It is a client of the control socket.

The tools have no logic of their own: they do the same as the CLI commands and return concise text.
"""

from coterie.features import Command, Feature

FEATURE = Feature(
    commands=(Command("mcp", "command:mcp", "Let an agent run workflows and read their results.", "Workflows"),)
)
