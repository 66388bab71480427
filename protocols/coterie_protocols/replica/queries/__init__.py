"""The read-only interface of a replica: `Replica.runs`, `members`, `coterie`, `capacity`, `local` and `log`.

The daemon reads a replica only through these query objects. They cache nothing, because a snapshot or a log replacement
swaps the contents of the clock and the state, and any membership event replaces the authority. A caller may therefore
keep a query object for the lifetime of the replica.
"""
