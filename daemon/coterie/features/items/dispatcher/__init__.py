"""The job that hands out the items of a list. It runs in the daemon, and has no sandbox, checkout or secrets.

`job` loads the `item_list` and the journal, and records the result. `dispatcher` connects the ledger to the pilots and
to the journal, and `crew` reads from the clock which machines can help.
"""
