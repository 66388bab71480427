"""Compatibility layer that implements the APIs of earlier libraries on top of Coterie. See docs/p2p.md.

Scheduling, clock and execution logic is delegated to the rest of Coterie. Modules are imported on first use.
"""

from coterie import load_name

TYPE_CHECKING = False  # Recognized by type checkers; see coterie/__init__.py.

if TYPE_CHECKING:
    from coterie.p2p.bootstrap import (
        BootstrapMethod,
        BootstrapNode,
        BootstrapSystem,
        NATHelper,
        PublicIPDetector,
        get_bootstrap_system,
    )
    from coterie.p2p.clock import MerkleClock, MerkleClockNode
    from coterie.p2p.coordinator import P2PWorkflowCoordinator
    from coterie.p2p.discovery import P2PWorkflowDiscoveryService, WorkflowDiscovery
    from coterie.p2p.engine import Task, TaskStatus, Workflow, WorkflowEngine, get_workflow_engine
    from coterie.p2p.owners import calculate_hamming_distance, create_task_hash, hamming_distance, select_task_owner
    from coterie.p2p.queues import FibonacciHeap, WorkflowPriorityQueue
    from coterie.p2p.scheduler import P2PTask, P2PWorkflowScheduler, WorkflowTag
    from coterie.p2p.step_metrics import WorkflowMetrics
    from coterie.p2p.steps import (
        BaseStepExecutor,
        ErrorClassifier,
        ExecutionPlan,
        RetryConfig,
        RetryManager,
        StepExecutorFactory,
        TopologicalExecutor,
    )
    from coterie.p2p.tools import (
        MCP_TOOLS,
        P2PWorkflowTools,
        p2p_check_workflow_tags,
        p2p_get_merkle_clock,
        p2p_get_next_task,
        p2p_mark_task_complete,
        p2p_scheduler_status,
        p2p_submit_task,
        p2p_update_peer_state,
    )
    from coterie.p2p.workflows import WorkflowStatus, WorkflowTask

__all__ = [
    "MCP_TOOLS",
    "BaseStepExecutor",
    "BootstrapMethod",
    "BootstrapNode",
    "BootstrapSystem",
    "ErrorClassifier",
    "ExecutionPlan",
    "FibonacciHeap",
    "MerkleClock",
    "MerkleClockNode",
    "NATHelper",
    "P2PTask",
    "P2PWorkflowCoordinator",
    "P2PWorkflowDiscoveryService",
    "P2PWorkflowScheduler",
    "P2PWorkflowTools",
    "PublicIPDetector",
    "RetryConfig",
    "RetryManager",
    "StepExecutorFactory",
    "Task",
    "TaskStatus",
    "TopologicalExecutor",
    "Workflow",
    "WorkflowDiscovery",
    "WorkflowEngine",
    "WorkflowMetrics",
    "WorkflowPriorityQueue",
    "WorkflowStatus",
    "WorkflowTag",
    "WorkflowTask",
    "calculate_hamming_distance",
    "create_task_hash",
    "get_bootstrap_system",
    "get_workflow_engine",
    "hamming_distance",
    "p2p_check_workflow_tags",
    "p2p_get_merkle_clock",
    "p2p_get_next_task",
    "p2p_mark_task_complete",
    "p2p_scheduler_status",
    "p2p_submit_task",
    "p2p_update_peer_state",
    "select_task_owner",
]

_NAMES = {
    "bootstrap": ("BootstrapMethod BootstrapNode BootstrapSystem NATHelper PublicIPDetector get_bootstrap_system"),
    "clock": "MerkleClock MerkleClockNode",
    "coordinator": "P2PWorkflowCoordinator",
    "discovery": "P2PWorkflowDiscoveryService WorkflowDiscovery",
    "engine": "Task TaskStatus Workflow WorkflowEngine get_workflow_engine",
    "owners": "calculate_hamming_distance create_task_hash hamming_distance select_task_owner",
    "queues": "FibonacciHeap WorkflowPriorityQueue",
    "scheduler": "P2PTask P2PWorkflowScheduler WorkflowTag",
    "step_metrics": "WorkflowMetrics",
    "steps": (
        "BaseStepExecutor ErrorClassifier ExecutionPlan RetryConfig RetryManager StepExecutorFactory "
        "TopologicalExecutor"
    ),
    "tools": (
        "MCP_TOOLS P2PWorkflowTools p2p_check_workflow_tags p2p_get_merkle_clock p2p_get_next_task "
        "p2p_mark_task_complete p2p_scheduler_status p2p_submit_task p2p_update_peer_state"
    ),
    "workflows": "WorkflowStatus WorkflowTask",
}
_MODULE_BY_NAME = {name: f"{__name__}.{module}" for module, names in _NAMES.items() for name in names.split()}


if not TYPE_CHECKING:

    def __getattr__(name: str) -> object:
        """Import and cache a public name on first access."""
        return load_name(__name__, _MODULE_BY_NAME, name)


def __dir__() -> list[str]:
    """List the public names, for tab completion."""
    return sorted({*globals(), *__all__})
