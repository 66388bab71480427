"""`coterie workflow` and its subcommands."""
