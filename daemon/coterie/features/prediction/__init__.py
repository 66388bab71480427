"""Predicts what will not work on this machine, for `coterie doctor`, dry runs and migrations."""

from coterie.features import Feature

FEATURE = Feature(
    machine_check="doctor:check_container_engine",
    workflow_checks="doctor:check_workflows",
    obstacles="dry_run:inspect_dry_run",
    moved_obstacles="moved_jobs:inspect_moved_jobs",
)
