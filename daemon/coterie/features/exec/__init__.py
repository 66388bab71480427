"""`coterie exec`: runs a command on the coterie, once or for each item. See docs/guides/exec.md.

The `command` turns its `options`, `items` and files (`tree`) into an ordinary `workflow` and its `submission`. Each job
runs the program in `job/`, which gets the `invocation`. The command then is `watching` the run, and `delivery` writes
its output and its `local_files`. A terminal gets one command's standard output `live`.

A list is submitted and read by `lists/`, and its pilots run the `executor/`. `batches/` is for release 0.6.0.
With `--apply` or `--branch`, `changes/` come back too.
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
