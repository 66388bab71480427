"""A directory that a job's later attempts continue from. See docs/guides/long-jobs.md and SPEC.md section 7.10.

`action` restores the directory, and `saver` decides when to save it. `snapshots` converts between the directory and a
tree of `blocks`, which a `database` stores. In a daemon, `attempt` signs those trees as `saves`, keeps them in the
`store`, and sends them through `exchange`. `upkeep` repairs and frees the copies. `coterie run` uses `local` instead.
`named/` passes a state to the next run.
"""

from coterie.features import Command, Feature

FEATURE = Feature(
    install="install:install",
    commands=(Command("state", "command:state", "Save a job's progress, and manage named states.", "Workflows"),),
    local_actions={"coterie/state": "local:run_locally"},
)
