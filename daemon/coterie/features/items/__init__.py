"""Runs a list of items from a queue. See SPEC.md section 7.14.

A list has one `dispatcher` job, whose `ledger` leases the items, and a `pilot` job on each machine, which runs them.
They exchange `messages`. The dispatcher commits `records` to a `journal`, from which the `reader` serves them. The
submitter describes the list in a `plan`, and supplies the program that a pilot starts, its *executor*.
"""

from coterie.features import Feature

FEATURE = Feature(needs=("coterie.features.state", "coterie.features.maps"), install="install:install")
