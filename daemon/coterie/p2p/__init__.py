"""Compatibility layer that implements the APIs of earlier libraries on top of Coterie. See docs/guides/p2p.md.

Scheduling, clock and execution logic is delegated to the rest of Coterie. Modules are imported on first use.
"""

from coterie import load_name

TYPE_CHECKING = False  # Recognized by type checkers; see coterie/__init__.py.

if TYPE_CHECKING:
    from coterie.features.runners.p2p_autoscaler import GitHubRunnerAutoscaler
    from coterie.p2p.batches import TopologicalExecutor
    from coterie.p2p.bootstrap import (
        BootstrapMethod,
        BootstrapNode,
        BootstrapSystem,
        DiscoveredPeer,
        NATHelper,
        PeerDiscoveryCoordinator,
        get_bootstrap_system,
        get_peer_discovery_coordinator,
    )
    from coterie.p2p.clock import MerkleClock, MerkleClockNode
    from coterie.p2p.coordinator import P2PWorkflowCoordinator
    from coterie.p2p.discovery import P2PWorkflowDiscoveryService, WorkflowDiscovery
    from coterie.p2p.engine import Task, TaskStatus, Workflow, WorkflowEngine, get_workflow_engine
    from coterie.p2p.owners import calculate_hamming_distance, create_task_hash, hamming_distance, select_task_owner
    from coterie.p2p.public_ip import PublicIPDetector
    from coterie.p2p.queues import FibonacciHeap, WorkflowPriorityQueue
    from coterie.p2p.retries import RetryConfig, RetryManager
    from coterie.p2p.scheduler import P2PTask, P2PWorkflowScheduler, WorkflowTag
    from coterie.p2p.step_errors import (
        AuthenticationError,
        ConfigurationError,
        ErrorClassifier,
        HTTPServerError,
        TemporaryFailure,
        ValidationError,
    )
    from coterie.p2p.step_metrics import WorkflowMetrics
    from coterie.p2p.step_model import (
        ExecutionContext,
        ExecutionError,
        ExecutionPlan,
        StepExecutionResult,
        WorkflowData,
        WorkflowEdge,
        WorkflowNode,
    )
    from coterie.p2p.steps import BaseStepExecutor, StepExecutorFactory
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
    "AuthenticationError",
    "BaseStepExecutor",
    "BootstrapMethod",
    "BootstrapNode",
    "BootstrapSystem",
    "ConfigurationError",
    "DiscoveredPeer",
    "ErrorClassifier",
    "ExecutionContext",
    "ExecutionError",
    "ExecutionPlan",
    "FibonacciHeap",
    "GitHubRunnerAutoscaler",
    "HTTPServerError",
    "MerkleClock",
    "MerkleClockNode",
    "NATHelper",
    "P2PTask",
    "P2PWorkflowCoordinator",
    "P2PWorkflowDiscoveryService",
    "P2PWorkflowScheduler",
    "P2PWorkflowTools",
    "PeerDiscoveryCoordinator",
    "PublicIPDetector",
    "RetryConfig",
    "RetryManager",
    "StepExecutionResult",
    "StepExecutorFactory",
    "Task",
    "TaskStatus",
    "TemporaryFailure",
    "TopologicalExecutor",
    "ValidationError",
    "Workflow",
    "WorkflowData",
    "WorkflowDiscovery",
    "WorkflowEdge",
    "WorkflowEngine",
    "WorkflowMetrics",
    "WorkflowNode",
    "WorkflowPriorityQueue",
    "WorkflowStatus",
    "WorkflowTag",
    "WorkflowTask",
    "calculate_hamming_distance",
    "create_task_hash",
    "get_bootstrap_system",
    "get_peer_discovery_coordinator",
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
    "batches": "TopologicalExecutor",
    "bootstrap": (
        "BootstrapMethod BootstrapNode BootstrapSystem DiscoveredPeer NATHelper "
        "PeerDiscoveryCoordinator get_bootstrap_system "
        "get_peer_discovery_coordinator"
    ),
    "clock": "MerkleClock MerkleClockNode",
    "coordinator": "P2PWorkflowCoordinator",
    "discovery": "P2PWorkflowDiscoveryService WorkflowDiscovery",
    "engine": "Task TaskStatus Workflow WorkflowEngine get_workflow_engine",
    "owners": "calculate_hamming_distance create_task_hash hamming_distance select_task_owner",
    "public_ip": "PublicIPDetector",
    "queues": "FibonacciHeap WorkflowPriorityQueue",
    "retries": "RetryConfig RetryManager",
    "scheduler": "P2PTask P2PWorkflowScheduler WorkflowTag",
    "step_errors": (
        "AuthenticationError ConfigurationError ErrorClassifier HTTPServerError TemporaryFailure ValidationError"
    ),
    "step_metrics": "WorkflowMetrics",
    "step_model": (
        "ExecutionContext ExecutionError ExecutionPlan StepExecutionResult WorkflowData WorkflowEdge WorkflowNode"
    ),
    "steps": "BaseStepExecutor StepExecutorFactory",
    "tools": (
        "MCP_TOOLS P2PWorkflowTools p2p_check_workflow_tags p2p_get_merkle_clock p2p_get_next_task "
        "p2p_mark_task_complete p2p_scheduler_status p2p_submit_task p2p_update_peer_state"
    ),
    "workflows": "WorkflowStatus WorkflowTask",
}
_MODULE_BY_NAME = {name: f"{__name__}.{module}" for module, names in _NAMES.items() for name in names.split()}
_MODULE_BY_NAME["GitHubRunnerAutoscaler"] = "coterie.features.runners.p2p_autoscaler"


if not TYPE_CHECKING:

    def __getattr__(name: str) -> object:
        """Import and cache a public name on first access."""
        return load_name(__name__, _MODULE_BY_NAME, name)


def __dir__() -> list[str]:
    """List the public names, for tab completion."""
    return sorted({*globals(), *__all__})
