"""Built-in replacements for GitHub's actions.

They delegate work on a job's files to `runner/job_helpers`, which runs with the job's privileges.
"""

from collections.abc import Mapping
from importlib import import_module
from typing import Final, cast

from coterie.actions.runner.built_in.action import BuiltInAction
from coterie_protocols.workflow.model import PlannedJob

_ACTIONS: Final[Mapping[str, str]] = {
    "actions/cache": "cache:CACHE",
    "actions/cache/restore": "cache:CACHE_RESTORE",
    "actions/cache/save": "cache:CACHE_SAVE",
    "actions/checkout": "checkout:CHECKOUT",
    "actions/download-artifact": "download_artifact:DOWNLOAD_ARTIFACT",
    "actions/setup-go": "setup_go:SETUP_GO",
    "actions/setup-java": "setup_java:SETUP_JAVA",
    "actions/setup-node": "setup_node:SETUP_NODE",
    "actions/setup-python": "setup_python:SETUP_PYTHON",
    "actions/upload-artifact": "upload_artifact:UPLOAD_ARTIFACT",
    "actions/upload-artifact/merge": "download_artifact:MERGE_ARTIFACTS",
    "astral-sh/setup-uv": "setup_uv:SETUP_UV",
    "coterie/runner": "self_hosted_runner:SELF_HOSTED_RUNNER",
    "coterie/state": "declared:STATE",
    "coterie/engine": "declared:ENGINE",
    "coterie/pilot": "declared:PILOT",
}
"""`module:name` by lower-case `owner/repository[/path]`. All versions of an action share one implementation."""
_OWN_ENGINE_ACTIONS: Final[Mapping[str, str]] = {
    "docker/build-push-action": "docker_build:BUILD_PUSH",
    "docker/setup-buildx-action": "docker_setup:SETUP_BUILDX",
    "docker/setup-qemu-action": "docker_setup:SETUP_QEMU",
}
"""These are built in only for a job that has its own container engine, where the real ones cannot work."""
_REMOTE_DRIVERS: Final = ("remote", "kubernetes", "cloud")


def load_built_in(key: str, *, has_own_engine: bool = False) -> BuiltInAction | None:
    """Import and return the built-in action for `key`, or return None if there is none."""
    if not is_built_in(key, has_own_engine=has_own_engine):
        return None
    module, _, name = {**_ACTIONS, **_OWN_ENGINE_ACTIONS}[key].partition(":")
    return cast(BuiltInAction, getattr(import_module(f"{__name__}.{module}"), name))


def is_built_in(key: str, *, has_own_engine: bool = False) -> bool:
    """Return whether `key` names a built-in action, without importing it."""
    return key in _ACTIONS or (has_own_engine and key in _OWN_ENGINE_ACTIONS)


def has_remote_builder(job: PlannedJob) -> bool:
    """Return whether the job sets up a BuildKit on another machine, for which it needs Docker's real tools."""
    return any(
        (step.uses or "").lower().startswith("docker/setup-buildx-action@")
        and any(name.lower() == "driver" and value.strip() in _REMOTE_DRIVERS for name, value in step.with_.items())
        for step in job.steps
    )
