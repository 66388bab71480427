"""Runs the schedules that releases before 0.8.0 have registered in batches. See SPEC.md section 7.11.

A registration is never rewritten, because a member with old state could then undo a later change. Instead, `schedules`
converts it whenever this machine starts one of its runs: a list with `commands`, and a workflow's maps with
`workflows`. A member of 0.7.0 still starts batches, and `batch_runs` handles the jobs of those that arrive here.

Nothing else depends on this package, so it can be deleted once such schedules are no longer supported.
"""

from coterie.features import Feature

FEATURE = Feature(needs=("coterie.features.items", "coterie.features.exec"), install="install:install")
