"""Runs the items of a map from the queue of a list. See SPEC.md section 7.17.

`listing` writes the list, the `executor` runs leases in each pilot, and `item_results` reads the records.
`coterie exec` has another executor, which shares `connection`, `memory_watch`, `results` and `thread_limits`.
"""
