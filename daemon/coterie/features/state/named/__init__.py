"""State that passes from one run to the next. See docs/guides/named-state.md and SPEC.md section 7.12.

The voters decide each state's `record`, which the `register` reads and changes. Its versions are in the `store` of at
least two machines, whose `holder` answers the `client` of the others. A job's `keeper` takes a turn, `upkeep` repairs
and frees copies, and `service` implements the `routes` of the commands.
"""
