"""Serves the job queues that the `github.runners` setting lists."""

from coterie.features.host import FeatureHost
from coterie.features.runners.runner_queues import RunnerQueues
from coterie.features.runners.settings import RunnersSettings


def install(host: FeatureHost) -> None:
    configs = [entry.to_queue_settings() for entry in host.read_settings(RunnersSettings).github.runners]
    queues = RunnerQueues(
        configs, host.node, host.submitter, host.singleton_tasks, host.settings.name, app=host.app_key
    )
    host.extensions.tasks.append(queues.run)
    host.extensions.metrics.append(queues)
    host.extensions.list_runner_queues = queues.list_views
