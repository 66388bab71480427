"""Determines the value that an input of an earlier job would have for a job on this machine, without starting it.

Another member wrote the names of the inputs, so they are untrusted.
"""

import json
import sys
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Annotated, Final

import trio
from pydantic import Field, TypeAdapter, ValidationError

from coterie.actions.runner.actions.action_errors import ActionNotFound
from coterie.actions.runner.built_in.tools import is_comparable, list_downloaded
from coterie.actions.runner.caches import find_matching_caches, get_cache_scopes
from coterie.actions.runner.containers.engine import NoEngine
from coterie.actions.runner.images.images import predict_image_id
from coterie.actions.runner.job_helpers.__main__ import REQUEST_VARIABLE, RESPONSE_PREFIX
from coterie.actions.runner.jobs.job_request import JobRequest
from coterie.actions.runner.jobs.job_runner import JobRunner
from coterie.actions.runner.jobs.job_trace import ARTIFACTS, HEAD_TREE, describe_artifacts, has_equivalent_head
from coterie.actions.runner.jobs.tool_cache import link_tool_caches
from coterie.actions.runner.reuse.job_inputs import describe_match
from coterie.actions.runner.steps.step_use import JobStepFailed
from coterie.sandbox.workspace import Workspace
from coterie.system.locations import get_home_dir
from coterie_protocols.names import OFFLINE_LABEL
from coterie_protocols.policy import find_action_violation
from coterie_protocols.scheduling.runs.reuse import CONTEXT_PREFIX, Demand, digest_input
from coterie_protocols.workflow.context_paths import resolve_path
from coterie_protocols.workflow.model import Json
from coterie_protocols.workflow.syntax.action_reference import RepositoryAction, iter_action_names, read_reference

_TOOLS: Final = ("go", "java", "node", "python", "uv")
_TOOL_REQUEST: Final = TypeAdapter(tuple[str, str, dict[str, str]])
_CACHE_LOOKUP: Final = TypeAdapter[list[str]](Annotated[list[str], Field(min_length=2)])


@dataclass(frozen=True, slots=True)
class Probes:
    """The current inputs of the job in `request`. `contexts` are its external contexts."""

    jobs: JobRunner
    request: JobRequest
    demand: Demand
    contexts: Mapping[str, Json]

    async def find_digest(self, name: str) -> str:
        """Implement `ports.reuse.Probe`."""
        if name.startswith(CONTEXT_PREFIX):
            return digest_input(resolve_path(self.contexts, name.removeprefix(CONTEXT_PREFIX)))
        if name == ARTIFACTS:
            return digest_input(describe_artifacts(self.request.store.list_artifacts()))
        if name == HEAD_TREE:
            return digest_input(has_equivalent_head(self.request.config.submission))
        kind, _, subject = name.partition(" ")
        probe = {
            "action": self._find_commit,
            "cache": self._find_cache,
            "image": self._find_image,
            "tool": self._find_version,
        }.get(kind)
        try:
            value = await probe(subject) if probe else ""
        except (ActionNotFound, JobStepFailed, NoEngine, OSError, ValidationError):
            return ""  # the job runs, and reports the error if it recurs
        return value and digest_input(value)

    async def _find_commit(self, uses: str) -> str:
        action, settings = read_reference(uses), self.jobs.settings
        is_denied = any(find_action_violation(settings.policy, name) for name in iter_action_names(uses))
        return (
            await settings.actions.find_commit(action) if isinstance(action, RepositoryAction) and not is_denied else ""
        )

    async def _find_cache(self, subject: str) -> str:
        version, *keys = _CACHE_LOOKUP.validate_json(subject)
        scopes = get_cache_scopes(self.request.config.submission)
        return describe_match(next(find_matching_caches(self.demand.caches, keys, version, scopes), None))

    async def _find_image(self, name: str) -> str:
        scopes = get_cache_scopes(self.request.config.submission) if "restore" in self.request.cache_access else ()
        return await predict_image_id(await self.jobs.engines.find(), self.jobs.image_dir, scopes, name)

    async def _find_version(self, subject: str) -> str:
        """Select a version as the setup action would. This runs only programs that the machine's owner installed."""
        kind, request, options = _TOOL_REQUEST.validate_json(subject)
        if kind not in _TOOLS or not is_comparable(options):
            return ""
        settings, labels = self.jobs.settings, map(str.lower, self.request.job.labels)
        is_online = (
            settings.policy.network == "any" and bool(settings.isolation.network) and OFFLINE_LABEL not in labels
        )
        with TemporaryDirectory(prefix="coterie-tools-") as directory:
            workspace = Workspace(Path(directory))
            await trio.to_thread.run_sync(self._prepare, workspace)
            arguments = {
                "kind": kind,
                "home": str(get_home_dir()),
                "cache": str(workspace.tools),
                "options": options,
                "request": request,
                "downloaded": list_downloaded(self.demand.caches, kind, options),
                "may_list": is_online and kind != "python",  # listing Python's releases can download and run uv
            }
            env = {**settings.mirrors.variables, **self.request.config.base_env, "HOME": directory}
            command = (sys.executable, "-I", "-m", "coterie.actions.runner.job_helpers", "setup.tool_setup.predict")
            env[REQUEST_VARIABLE] = json.dumps(arguments)
            process = await trio.run_process(
                command, env=env, cwd=directory, capture_stdout=True, capture_stderr=True, check=False
            )
        response = process.stdout.decode(errors="replace").rpartition(RESPONSE_PREFIX)[2]
        return "" if process.returncode else str(json.loads(response).get("version", ""))

    def _prepare(self, workspace: Workspace) -> None:
        link_tool_caches(workspace, self.jobs.settings.isolation.tool_caches)
        for name, text in self.jobs.settings.mirrors.files.items():
            (workspace.root / name).parent.mkdir(parents=True, exist_ok=True)
            (workspace.root / name).write_text(text, encoding="utf-8")
