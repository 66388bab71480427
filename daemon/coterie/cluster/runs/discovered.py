"""Runs the workflows that `coterie github p2p-discover` finds, once for each version of a workflow file."""

from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, ClassVar, Final, Literal

from pydantic import ConfigDict, Field

from coterie.cluster.requests import PathText, SubmitRequest
from coterie.cluster.runs.source_trees import store_source
from coterie.cluster.runs.submission import Submitter, require_capacity
from coterie.node.interface import Node
from coterie.node.ports.blobs import Blobs
from coterie_protocols.clock.ops import TriggerKey
from coterie_protocols.policy import allows_discovered_workflows

DISCOVERED_WORKFLOW: Final = "coterie/discovered"
"""The workflow name in the trigger keys of these runs. No real workflow can have this name."""


@dataclass(frozen=True, slots=True)
class DiscoveredRunRequest:
    """A workflow on the default `branch` of a `repository` such as github.com/acme/app.

    `key` identifies the version of the workflow file. Without `submit`, the request only asks for the status.
    """

    __pydantic_config__: ClassVar = ConfigDict(extra="forbid")

    repository: PathText
    branch: PathText
    key: Annotated[str, Field(min_length=1, max_length=256)]
    submit: SubmitRequest | None = None


@dataclass(frozen=True, slots=True)
class DiscoveredRunView:
    """Whether this machine's policy allows the repository, and the ID of the workflow's run if it has one."""

    allowed: bool
    run: str | None
    schema: Literal["coterie.discovered-run/1"] = "coterie.discovered-run/1"


@dataclass(frozen=True, slots=True)
class DiscoveredRuns:
    """Submits the discovered workflows of the repositories that match the patterns in `allow`."""

    allow: tuple[str, ...]
    node: Node
    blobs: Blobs
    submitter: Submitter

    async def start(self, request: DiscoveredRunRequest, source: Path | None) -> DiscoveredRunView:
        """Submit the run if it is allowed and no member has submitted it yet. May raise UserError."""
        key, branch = TriggerKey(DISCOVERED_WORKFLOW, request.key), request.branch
        allowed = allows_discovered_workflows(self.allow, request.repository.lower(), f"refs/heads/{branch}", branch)
        if (existing := self.node.runs.find_by_trigger(key)) is not None:
            return DiscoveredRunView(allowed, existing.id)
        if not allowed or request.submit is None:
            return DiscoveredRunView(allowed, None)
        tree = await store_source(self.blobs, request.submit, source)
        op = await self.submitter.build_op(request.submit, tree, key)
        require_capacity(op, self.node)
        return DiscoveredRunView(allowed, await self.node.submit(op))
