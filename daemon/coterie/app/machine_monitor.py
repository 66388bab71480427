"""Measures this machine's capacity and condition for its announcements."""

import os
import shutil
from collections.abc import Awaitable, Callable
from datetime import datetime
from typing import Final

import structlog
import trio

from coterie.settings.job_defaults import compute_default_job_disk, compute_default_job_memory
from coterie.settings.settings import Settings
from coterie.system.gpus import detect_gpus
from coterie.system.machine import count_cpus
from coterie.system.owner_activity import is_on_battery, read_cpu_times
from coterie_protocols.resources import AMOUNT_MAX, MachineStatus, Resources
from coterie_protocols.stimuli import MachineMeasured

MEASUREMENT_INTERVAL_S: Final = 10.0

log = structlog.get_logger(__name__)


class MachineMonitor:
    """Measures the machine periodically, and evaluates the `pause` setting."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._job_disk = settings.job_disk or compute_default_job_disk(settings.data_dir)
        self._cpu_times = read_cpu_times() if settings.pause.above_cpu_percent else None

    def measure(self, owner_cpu_percent: float = 0.0) -> MachineStatus:
        settings, gpus = self._settings, detect_gpus()
        total = Resources(
            millicpus=round(1000 * (settings.machine_cpus or count_cpus())),
            memory=settings.machine_memory or compute_default_job_memory(),
            disk=min(shutil.disk_usage(settings.data_dir).free, AMOUNT_MAX),
            gpus=len(gpus),
        )
        job_millicpus = round(1000 * settings.job_cpus) or total.millicpus
        return MachineStatus(
            total=total,
            per_job=total.combine(Resources(job_millicpus, settings.job_memory, self._job_disk, total.gpus), min),
            gpus=tuple(gpu.description for gpu in gpus),
            load_percent=round(100 * os.getloadavg()[0] / (os.cpu_count() or 1)),
            pause_reason=settings.pause.find_reason(
                datetime.now().astimezone().time(),
                on_battery=settings.pause.on_battery and is_on_battery(),
                owner_cpu_percent=owner_cpu_percent,
            ),
        )

    def _measure_owner_cpu(self) -> float:
        earlier = self._cpu_times
        if earlier is None:
            return 0.0
        self._cpu_times = read_cpu_times()
        return self._cpu_times.compute_owner_percent(earlier)

    async def run(self, deliver: Callable[[MachineMeasured], Awaitable[None]]) -> None:
        """Deliver measurements until cancelled."""
        while True:
            await trio.sleep(MEASUREMENT_INTERVAL_S)
            try:
                machine = await trio.to_thread.run_sync(lambda: self.measure(self._measure_owner_cpu()))
            except OSError as error:
                log.warning("cannot measure this machine; announcing the previous values", reason=str(error))
            else:
                await deliver(MachineMeasured(machine))
