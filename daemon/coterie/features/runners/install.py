"""Serves the job queues that the `github.runners` setting lists."""

from coterie.features.host import FeatureHost
from coterie.features.runners.runner_queues import RunnerQueues


def install(host: FeatureHost) -> None:
    settings = host.settings
    configs = [entry.to_queue_settings() for entry in settings.github.runners]
    queues = RunnerQueues(configs, host.node, host.submitter, host.singleton_tasks, settings.name, app=host.app_key)
    host.extensions.tasks.append(queues.run)
    host.extensions.metrics.append(queues)
    host.extensions.list_runner_queues = queues.list_views
