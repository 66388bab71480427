"""Tools for AI agents. Each takes JSON arguments and returns a dict with `success` and either results or `error`."""

import inspect
import os
from collections.abc import Callable, Mapping
from functools import cache, wraps
from typing import Any, Final, ParamSpec

from coterie.p2p.coordinator import P2PWorkflowCoordinator
from coterie.p2p.scheduler import P2PTask, P2PWorkflowScheduler
from coterie.p2p.workflows import is_p2p_workflow, normalize_tags, parse_workflow_file
from coterie_protocols.errors import UserError

NAME_DEFAULT: Final = "mcp-peer"

ToolResult = dict[str, Any]
ToolParams = ParamSpec("ToolParams")


def tool(function: Callable[ToolParams, ToolResult]) -> Callable[ToolParams, ToolResult]:
    """Wrap a tool so that its result includes `success`, and errors are returned instead of raised."""

    @wraps(function)
    def wrapper(*args: ToolParams.args, **kwargs: ToolParams.kwargs) -> ToolResult:
        try:
            return {"success": True, **function(*args, **kwargs)}
        except (UserError, ValueError, TypeError, KeyError, AttributeError) as error:
            return {"success": False, "error": str(error)}

    return wrapper


@cache
def _get_scheduler() -> P2PWorkflowScheduler:
    return P2PWorkflowScheduler(os.environ.get("P2P_PEER_ID") or NAME_DEFAULT)


@tool
def p2p_scheduler_status() -> ToolResult:
    """Get the worker task counts."""
    return _get_scheduler().get_status()


@tool
def p2p_submit_task(
    task_id: str, workflow_id: str, name: str, tags: list[str] | None = None, priority: int = 5
) -> ToolResult:
    """Submit a worker task. Priority ranges from 1 to 10; higher runs first."""
    if not _get_scheduler().submit_task(P2PTask(task_id, workflow_id, name, normalize_tags(tags), priority)):
        raise ValueError(f"task {task_id!r} already exists")
    return {"task_id": task_id}


@tool
def p2p_get_next_task() -> ToolResult:
    """Claim the most urgent task. `task` is null if none is pending."""
    task = _get_scheduler().get_next_task()
    return {"task": None if task is None else {**task.to_dict(), "task_hash": task.task_hash}}


@tool
def p2p_mark_task_complete(task_id: str) -> ToolResult:
    """Mark a task that you claimed as complete."""
    if not _get_scheduler().mark_task_complete(task_id):
        raise ValueError(f"task {task_id!r} is not held by this worker")
    return {"task_id": task_id}


@tool
def p2p_check_workflow_tags(tags: list[str]) -> ToolResult:
    """Check whether a workflow with these tags may, or must, run peer to peer."""
    scheduler = _get_scheduler()
    bypass, p2p_only = scheduler.should_bypass_github(tags), scheduler.is_p2p_only(tags)
    return {"tags": tags, "should_bypass_github": bypass, "is_p2p_only": p2p_only}


@tool
def p2p_get_merkle_clock() -> ToolResult:
    """Get this worker's clock, which another worker can merge with `p2p_update_peer_state`."""
    return _get_scheduler().merkle_clock.to_dict()


@tool
def p2p_update_peer_state(peer_id: str, clock_data: dict[str, Any] | None = None) -> ToolResult:
    """Record a heartbeat from a peer and merge its clock, as returned by `p2p_get_merkle_clock` on that peer.

    The `merkle_clock` of `p2p_scheduler_status` is accepted too, but it only counts the entries. `missing_entries` is
    the number of the peer's entries that this worker still lacks.
    """
    scheduler, clock = _get_scheduler(), clock_data or {}
    if isinstance(clock, dict):  # the scheduler rejects anything else
        clock = clock.get("merkle_clock") or clock  # the whole status
    scheduler.update_peer_state(peer_id, clock or None)
    held = scheduler.merkle_clock.vector
    missing = sum(max(0, count - held.get(peer, 0)) for peer, count in clock.get("vector", {}).items())
    return {"peer_id": peer_id, "missing_entries": missing}


class P2PWorkflowTools:
    """One method for each entry of `MCP_TOOLS`.

    The default `coordinator` is named after P2P_PEER_ID, or "mcp-peer" if that is unset.
    """

    def __init__(self, coordinator: P2PWorkflowCoordinator | None = None) -> None:
        self.coordinator = coordinator or P2PWorkflowCoordinator(os.environ.get("P2P_PEER_ID") or NAME_DEFAULT)

    @tool
    def submit_p2p_workflow(
        self,
        workflow_file: str,
        name: str | None = None,
        inputs: dict[str, Any] | None = None,
        priority: float | None = None,
    ) -> ToolResult:
        """Submit a workflow, given as a path or YAML text. Lower priorities run first; 1.0 is critical."""
        id, warning = self.coordinator.submit(workflow_file, name, inputs, priority)
        return {"workflow_id": id, "message": warning}

    @tool
    def assign_p2p_workflows(self) -> ToolResult:
        """List the workflows assigned to peers since the last call."""
        assigned = self.coordinator.assign_workflows()
        return {
            "count": len(assigned),
            "workflows": assigned,
            "assigned_count": len(assigned),
            "workflow_ids": assigned,
        }

    @tool
    def get_p2p_workflow_status(self, workflow_id: str) -> ToolResult:
        """Get the status and result of a workflow."""
        workflow = self.coordinator.get_workflow_status(workflow_id)
        if workflow is None:
            raise ValueError(f"workflow {workflow_id!r} not found")
        return workflow

    @tool
    def list_p2p_workflows(self, status: str | None = None, peer_id: str | None = None) -> ToolResult:
        """List workflows, optionally filtered by status or assigned peer."""
        workflows = self.coordinator.list_workflows(status, peer_id)
        return {"count": len(workflows), "workflows": workflows}

    @tool
    def update_p2p_workflow_status(
        self, workflow_id: str, status: str, result: Any = None, error: str | None = None
    ) -> ToolResult:
        """Update the status of a workflow that you are executing."""
        if not self.coordinator.update_workflow_status(workflow_id, status, result, error):
            raise ValueError(
                f"cannot set workflow {workflow_id!r} to {status!r}: unknown workflow or invalid status change"
            )
        return {"workflow_id": workflow_id, "status": status, "new_status": status}

    @tool
    def add_p2p_peer(self, peer_id: str) -> ToolResult:
        """Record a peer's name and get instructions for making its machine a member."""
        advice = self.coordinator.peers.add(str(peer_id))
        return {"peer_id": peer_id, "member": not advice, "message": advice}

    @tool
    def remove_p2p_peer(self, peer_id: str) -> ToolResult:
        """Remove an added peer name. Membership is not affected."""
        if not self.coordinator.remove_peer(peer_id):
            raise ValueError(f"cannot remove {peer_id!r}: it was never added, or it is a member")
        return {"peer_id": peer_id}

    @tool
    def get_p2p_stats(self) -> ToolResult:
        """Get workflow and peer counts."""
        return self.coordinator.get_stats()

    @tool
    def parse_workflow_tags(self, workflow_file: str) -> ToolResult:
        """Get the tags, jobs and triggers of a workflow file, and whether it may run peer to peer."""
        metadata = parse_workflow_file(workflow_file)
        return {"is_p2p": is_p2p_workflow(metadata), "metadata": metadata}

    @tool
    def get_my_p2p_workflows(self) -> ToolResult:
        """List this peer's workflows, most urgent first. Execute those with the status `assigned`."""
        workflows = [workflow.to_dict() for workflow in self.coordinator.get_my_workflows()]
        return {"count": len(workflows), "workflows": workflows}

    p2p_scheduler_status = staticmethod(p2p_scheduler_status)
    p2p_submit_task = staticmethod(p2p_submit_task)
    p2p_get_next_task = staticmethod(p2p_get_next_task)
    p2p_mark_task_complete = staticmethod(p2p_mark_task_complete)
    p2p_check_workflow_tags = staticmethod(p2p_check_workflow_tags)
    p2p_get_merkle_clock = staticmethod(p2p_get_merkle_clock)
    p2p_update_peer_state = staticmethod(p2p_update_peer_state)


def _describe_tool(function: Callable[..., ToolResult]) -> dict[str, Any]:
    """Return a tool definition in the Model Context Protocol format (modelcontextprotocol.io, tools)."""
    from pydantic import TypeAdapter

    properties: dict[str, Any] = {}
    required: list[str] = []
    for name, parameter in inspect.signature(function).parameters.items():
        if name != "self":
            properties[name] = TypeAdapter[Any](parameter.annotation).json_schema()
            if parameter.default is parameter.empty:
                required.append(name)
    schema = {"type": "object", "properties": properties, "required": required}
    return {"name": function.__name__, "description": inspect.getdoc(function) or "", "inputSchema": schema}


MCP_TOOLS: Final[list[Mapping[str, Any]]] = [
    _describe_tool(getattr(P2PWorkflowTools, name)) for name in vars(P2PWorkflowTools) if not name.startswith("_")
]
"""Definitions of all tools, each with `name`, `description` and `inputSchema`."""
