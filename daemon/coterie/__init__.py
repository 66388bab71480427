"""The public Python API, including `WorkflowEngine`, `task`, `workflow` and `Client`.

Modules are imported on first use. See docs/guides/python.md for examples.
"""

TYPE_CHECKING = False  # type checkers treat this as true; importing typing would dominate the import time

if TYPE_CHECKING:
    from coterie.client.client import Client
    from coterie.client.execution import Execution
    from coterie.client.item_failure import ItemFailed
    from coterie.client.run import Run, RunFailed
    from coterie.client.run_results import ItemResult
    from coterie.client.worker_task import TaskFailed, WorkerTask
    from coterie.client.workflow_function import workflow
    from coterie.engine.context import ExecutionContext, current_context, heartbeat
    from coterie.engine.decorators import step, task
    from coterie.engine.definition import Result, Task, Workflow
    from coterie.engine.engine import WorkflowEngine
    from coterie.engine.error_classes import (
        ConfigurationFailure,
        ExitFailed,
        StepFailed,
        TemporaryFailure,
        ValidationFailure,
    )
    from coterie.engine.failures import Classifier
    from coterie.engine.functions.file import File
    from coterie.engine.model import InputSpec
    from coterie.engine.outcome import WorkflowFailed, WorkflowResult, WorkflowStatus
    from coterie.engine.planning.plan import ExecutionPlan
    from coterie.engine.retry import RetryConfig
    from coterie.engine.settings import EngineSettings
    from coterie.engine.steps.executor import StepCall, StepExecutor
    from coterie.engine.steps.factory import StepExecutorFactory

__all__ = [
    "Classifier",
    "Client",
    "ConfigurationFailure",
    "EngineSettings",
    "Execution",
    "ExecutionContext",
    "ExecutionPlan",
    "ExitFailed",
    "File",
    "InputSpec",
    "ItemFailed",
    "ItemResult",
    "Result",
    "RetryConfig",
    "Run",
    "RunFailed",
    "StepCall",
    "StepExecutor",
    "StepExecutorFactory",
    "StepFailed",
    "Task",
    "TaskFailed",
    "TemporaryFailure",
    "ValidationFailure",
    "WorkerTask",
    "Workflow",
    "WorkflowEngine",
    "WorkflowFailed",
    "WorkflowResult",
    "WorkflowStatus",
    "current_context",
    "heartbeat",
    "step",
    "task",
    "workflow",
]

_NAMES = {
    "coterie.client.client": ("Client",),
    "coterie.client.execution": ("Execution",),
    "coterie.client.item_failure": ("ItemFailed",),
    "coterie.client.run": ("Run", "RunFailed"),
    "coterie.client.run_results": ("ItemResult",),
    "coterie.client.worker_task": ("TaskFailed", "WorkerTask"),
    "coterie.client.workflow_function": ("workflow",),
    "coterie.engine.context": ("ExecutionContext", "current_context", "heartbeat"),
    "coterie.engine.decorators": ("step", "task"),
    "coterie.engine.definition": ("Result", "Task", "Workflow"),
    "coterie.engine.engine": ("WorkflowEngine",),
    "coterie.engine.error_classes": (
        "ConfigurationFailure",
        "ExitFailed",
        "StepFailed",
        "TemporaryFailure",
        "ValidationFailure",
    ),
    "coterie.engine.failures": ("Classifier",),
    "coterie.engine.functions.file": ("File",),
    "coterie.engine.model": ("InputSpec",),
    "coterie.engine.outcome": ("WorkflowFailed", "WorkflowResult", "WorkflowStatus"),
    "coterie.engine.planning.plan": ("ExecutionPlan",),
    "coterie.engine.retry": ("RetryConfig",),
    "coterie.engine.settings": ("EngineSettings",),
    "coterie.engine.steps.executor": ("StepCall", "StepExecutor"),
    "coterie.engine.steps.factory": ("StepExecutorFactory",),
}
_MODULE_BY_NAME = {name: module for module, names in _NAMES.items() for name in names}


def load_name(package: str, module_of: dict[str, str], name: str) -> object:
    """Import a public name and cache it as an attribute of `package`."""
    import sys
    from importlib import import_module

    module = module_of.get(name)
    if module is None:
        raise AttributeError(f"module {package!r} has no attribute {name!r}")
    value = getattr(import_module(module), name)
    setattr(sys.modules[package], name, value)
    return value


if not TYPE_CHECKING:  # hidden from type checkers, which would otherwise accept any attribute name

    def __getattr__(name: str) -> object:
        return load_name(__name__, _MODULE_BY_NAME, name)


def __dir__() -> list[str]:
    """List the lazily imported names too, for tab completion."""
    return sorted({*globals(), *__all__})
