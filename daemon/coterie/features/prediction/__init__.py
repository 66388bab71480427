"""Predicts what will not work on this machine, for `coterie doctor` and for dry runs."""

from coterie.features import Feature

FEATURE = Feature(
    machine_check="doctor:check_container_engine",
    workflow_checks="doctor:check_workflows",
    obstacles="dry_run:inspect_dry_run",
)
