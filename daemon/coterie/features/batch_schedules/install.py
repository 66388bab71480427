"""Converts the schedules that this machine starts, and intercepts the jobs of batches."""

from coterie.features.batch_schedules.batch_runs import BatchRuns
from coterie.features.batch_schedules.schedules import BatchSchedules
from coterie.features.host import FeatureHost


def install(host: FeatureHost) -> None:
    extensions = host.extensions
    schedules = BatchSchedules(host.node, host.blobs, host.blob_fetcher, host.settings.data_dir)
    extensions.convert_registration = schedules.convert
    extensions.checks.append(schedules.check)
    runs = BatchRuns(host.node, host.launcher.launch)
    extensions.tasks.append(runs.replace_refused_runs)
    find_other_task = extensions.find_daemon_task
    extensions.find_daemon_task = lambda task: runs.find_task(task) or find_other_task(task)
