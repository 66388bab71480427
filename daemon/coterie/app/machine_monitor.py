"""Measures this machine's capacity and condition for its announcements."""

import os
import shutil
from collections.abc import Awaitable, Callable
from dataclasses import replace
from datetime import datetime
from pathlib import Path
from typing import Final

import structlog
import trio

from coterie.app.absences import Absences
from coterie.node.ports.events import Store
from coterie.settings.settings import Settings
from coterie.system.disk import (
    DISK_FULL_HINT,
    FIT_ABOVE_RESERVES,
    UNFIT_BELOW_RESERVES,
    compute_default_job_disk,
    measure_headroom,
)
from coterie.system.gpus import detect_gpus
from coterie.system.machine import compute_usable_memory, count_cpus
from coterie.system.owner_activity import is_on_battery, is_portable, read_cpu_times
from coterie.system.wall_clock import unix_ms
from coterie_protocols.resources import AMOUNT_MAX, MachineStatus, Resources
from coterie_protocols.stimuli import MachineMeasured

MEASUREMENT_INTERVAL_S: Final = 10.0
NEARLY_FULL: Final = "its disk is nearly full"

log = structlog.get_logger(__name__)


def measure_machine(settings: Settings, owner_cpu_percent: float = 0.0) -> MachineStatus:
    """Measure the machine once, and evaluate the `pause` setting."""
    gpus = detect_gpus()
    total = Resources(
        millicpus=round(1000 * (settings.machine_cpus or count_cpus())),
        memory=settings.machine_memory or compute_usable_memory(),
        disk=min(shutil.disk_usage(settings.data_dir).free, AMOUNT_MAX),
        gpus=len(gpus),
    )
    job_millicpus = round(1000 * settings.job_cpus) or total.millicpus
    job_disk = settings.job_disk or compute_default_job_disk(settings.data_dir)
    return MachineStatus(
        total=total,
        per_job=total.combine(Resources(job_millicpus, settings.job_memory, job_disk, total.gpus), min),
        gpus=tuple(gpu.description for gpu in gpus),
        load_percent=round(100 * os.getloadavg()[0] / (os.cpu_count() or 1)),
        pause_reason=settings.pause.find_reason(
            datetime.now().astimezone().time(),
            on_battery=settings.pause.on_battery and is_on_battery(),
            owner_cpu_percent=owner_cpu_percent,
        ),
        has_battery=is_portable(),
    )


class MachineMonitor:
    """Measures the machine periodically, and passes each measurement to `deliver`."""

    def __init__(self, deliver: Callable[[MachineMeasured], Awaitable[None]], store: Store, data_dir: Path) -> None:
        self._data_dir = data_dir
        self._machine: MachineStatus | None = None
        self._fault = ""
        self._deliver = deliver
        self._store = store
        self._owner_cpu_percent = 0.0

    async def run(self, settings: Settings) -> None:
        """Deliver measurements until cancelled, the first one immediately."""
        absences = Absences(self._store)
        while True:
            cpu_times = read_cpu_times() if settings.pause.above_cpu_percent else None
            try:
                machine = await trio.to_thread.run_sync(measure_machine, settings, self._owner_cpu_percent)
            except OSError as error:
                log.warning("cannot measure this machine; announcing the previous values", reason=str(error))
            else:
                is_often_absent = absences.record_presence(unix_ms() // 1000)
                self._machine = replace(machine, is_often_absent=is_often_absent)
                self._check_disk()
                await self._report()
            await trio.sleep(MEASUREMENT_INTERVAL_S)
            self._owner_cpu_percent = read_cpu_times().compute_owner_percent(cpu_times) if cpu_times else 0.0

    async def find_fault(self) -> str:
        """Check the disk now, because it can fill up between two measurements."""
        if self._check_disk():
            await self._report()
        return self._fault

    def _check_disk(self) -> bool:
        """Update the fault, and return whether it has changed."""
        reserves = FIT_ABOVE_RESERVES if self._fault else UNFIT_BELOW_RESERVES
        try:
            fault = NEARLY_FULL if measure_headroom(self._data_dir, reserves) < 0 else ""
        except OSError as error:
            fault = f"its data directory is unavailable: {error.strerror}"
        if fault == self._fault:
            return False
        if fault:
            log.warning("this machine is leaving its work to the others", reason=fault, remedy=DISK_FULL_HINT)
        else:
            log.info("this machine is fit for work again")
        self._fault = fault
        return True

    async def _report(self) -> None:
        if (machine := self._machine) is None:
            return
        if self._fault:
            machine = replace(machine, pause_reason=self._fault, is_unfit=True)
        await self._deliver(MachineMeasured(machine))
