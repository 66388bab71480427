"""`coterie peer add` and `coterie peer upgrade`, which install Coterie on other machines over SSH.

`host.py` sends `host_program.py` to a machine, and calls its functions. `adding.py` and `upgrading.py` decide what to
call. Every step can be repeated, and finds out from the machine and the coterie whether it is still needed.
"""

from coterie.features import Command, Feature

FEATURE = Feature(
    needs=("coterie.features.exec",),
    commands=(Command("add", "command:add", group="peer"), Command("upgrade", "command:upgrade", group="peer")),
)
