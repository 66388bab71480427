"""The subcommands of `coterie workflow` that inspect or change existing runs."""
