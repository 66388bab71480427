"""Detects the sandboxes that this machine provides, and prepares the one that a job needs."""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path

import trio

from coterie.actions.runner.jobs.package_mirrors import PackageMirrors
from coterie.sandbox.isolation.isolation import Isolation, IsolationSettings, build_confinement
from coterie.sandbox.isolation.probe import find_isolation
from coterie.sandbox.isolation.probe_cache import ProbeCache
from coterie.sandbox.isolation.rootless_overlay import RootlessOverlay
from coterie.sandbox.isolation.strict import (
    StrictSettings,
    StrictUnavailable,
    find_strict_isolation,
    hide_owners_data,
)
from coterie.sandbox.isolation.supervisors import Supervisors
from coterie.sandbox.network.network_config import NetworkPlan
from coterie.system.disk import translate_disk_errors
from coterie_protocols.policy import DeniedByPolicy, describe_sandbox_gap
from coterie_protocols.workflow.authority.job_authority import get_planned_authority
from coterie_protocols.workflow.model import Submission


@dataclass(frozen=True, slots=True, kw_only=True)
class SandboxSettings:
    """What jobs see of this machine. `env` is the part of the host environment that steps inherit."""

    env: Mapping[str, str] = field(default_factory=dict[str, str])
    env_patterns: tuple[str, ...] = ()
    """The variables that the owner has given to all jobs, including untrusted ones."""
    mirrors: PackageMirrors = field(default_factory=PackageMirrors)
    isolation: IsolationSettings = field(default_factory=IsolationSettings)
    strict: StrictSettings | None = None
    """The sandbox for untrusted jobs. Without it, they run like other jobs, as they do in `coterie run`."""


class Sandboxes:
    """The sandboxes of the jobs under `work_dir`. `probe_cache` stores the result of the isolation probe."""

    def __init__(self, work_dir: Path, supervisors: Supervisors, probe_cache: ProbeCache | None) -> None:
        self._work_dir = work_dir
        self._supervisors = supervisors
        self._probe_cache = probe_cache
        self._detection_lock = trio.Lock()
        self._isolation: Isolation | None = None
        self._strict: Isolation | StrictUnavailable | None = None
        self.overlay = RootlessOverlay()

    async def find_isolation(self, settings: SandboxSettings) -> Isolation:
        """Return the available isolation level, detecting it on first use."""
        async with self._detection_lock:
            if self._isolation is None:
                with translate_disk_errors(self._work_dir):
                    self._work_dir.mkdir(parents=True, exist_ok=True, mode=0o700)
                confinement = build_confinement(settings.isolation, self._work_dir, settings.env.get("PATH", ""))
                self._isolation = await find_isolation(
                    settings.isolation, confinement, self._supervisors, self._work_dir, self._probe_cache
                )
        return self._isolation

    async def find_strict_isolation(self, settings: SandboxSettings) -> Isolation | StrictUnavailable | None:
        """Return the sandbox for untrusted jobs, detecting it on first use, or None if they do not need one."""
        async with self._detection_lock:
            if self._strict is None and settings.strict is not None:
                self._strict = await find_strict_isolation(
                    settings.isolation, settings.strict, settings.env, self._supervisors, self._work_dir
                )
        return self._strict

    async def select_isolation(self, settings: SandboxSettings, submission: Submission) -> Isolation:
        """Return the isolation for a run's jobs. Raise DeniedByPolicy if this machine cannot provide it."""
        if settings.strict is None or get_planned_authority(submission).is_trusted:
            return await self.find_isolation(settings)
        strict = await self.find_strict_isolation(settings)
        assert strict is not None, "the strict sandbox is configured"
        if isinstance(strict, StrictUnavailable):
            raise DeniedByPolicy(describe_sandbox_gap(strict.gap))
        return strict

    async def add_firewall(self, isolation: Isolation, settings: SandboxSettings) -> Isolation:
        """Give a sandbox the network of the strict one. Raise DeniedByPolicy if this machine cannot enforce that."""
        strict = await self.find_strict_isolation(settings)
        if not isinstance(strict, Isolation) or not can_add_firewall(isolation, strict):
            raise DeniedByPolicy(
                "it cannot enforce the label internet-only, which needs a daemon with the strict sandbox"
            )
        confinement = replace(
            isolation.confinement,
            slirp_program=strict.confinement.slirp_program,
            firewall_program=strict.confinement.firewall_program,
            subordinate=strict.confinement.subordinate,
            divert_program=None,
            allows_setuid=False,
        )
        return replace(isolation, confinement=confinement)

    def plan_job_network(self) -> NetworkPlan | None:
        """Return the private network of the next trusted job, if the isolation has been detected."""
        return None if self._isolation is None else self._isolation.plan_job_network()

    def save_probe(self) -> None:
        """Store the detected isolation, once a job has run with it."""
        if self._probe_cache is not None and self._isolation is not None and not self._isolation.rejected:
            self._probe_cache.save(self._isolation.confinement)


def can_add_firewall(isolation: Isolation, strict: Isolation | StrictUnavailable | None) -> bool:
    return isolation.level == "bwrap" and isinstance(strict, Isolation) and bool(strict.confinement.firewall_program)


async def complete_isolation(isolation: Isolation, settings: SandboxSettings, online: bool) -> Isolation:
    """Add what can change between jobs: the data to hide, and the exceptions to the firewall."""
    confinement, mirrors = isolation.confinement, settings.mirrors
    if isolation.level == "host":
        return isolation
    if settings.strict is not None and confinement.is_strict:
        confinement = await trio.to_thread.run_sync(hide_owners_data, confinement, settings.strict)
    if settings.strict is not None and confinement.firewall_program and online:
        from coterie.sandbox.isolation.destinations import resolve_destinations  # local runs do not need it

        mirror_settings = (*mirrors.variables.values(), *mirrors.files.values())
        reachable = await resolve_destinations(settings.strict.reachable, mirror_settings)
        confinement = replace(confinement, reachable=reachable)
    return replace(isolation, confinement=confinement)
