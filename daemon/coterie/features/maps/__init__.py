"""The daemon's part in distributed steps and maps. See docs/guides/maps.md and SPEC.md section 7.17.

`action` moves results between a job and the run's artifacts, and copies them to other machines. `progress`
shares what dispatchers report, which `summary` turns into the view of a run. `coterie.engine.distributed` has the jobs.
"""

from coterie.features import Feature

FEATURE = Feature(needs=("coterie.features.state",), install="install:install")
