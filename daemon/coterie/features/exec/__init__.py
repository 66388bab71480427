"""`coterie exec`: runs a command on the coterie, once or for each item. See docs/guides/exec.md.

The code is sorted by the process that runs it, and none of these parts imports another:

- `send/` turns the `options` and the local files into an ordinary workflow.
- `job/` is the program that its jobs run in their sandboxes. It gets the `invocation`.
- `receive/` follows the run, and delivers its results.
- `install`, `live/` and `secret_routes` run in the daemon.

A `session` is one use of a `command`, which sends and then receives. The other modules are what the parts share.
"""

from coterie.features import Command, Feature

FEATURE = Feature(
    needs=("coterie.features.state", "coterie.features.maps", "coterie.features.items"),
    install="install:install",
    commands=(
        Command("exec", "command:exec_command", "Run a command on your machines, once or for each item.", "Workflows"),
        Command("output", "command:output_command", "Print a command's output, and write its files.", "Workflows"),
    ),
)
