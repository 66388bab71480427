"""The step `coterie/pilot`, which runs items until the core stops its job."""

import json
import sys
from contextlib import closing
from functools import partial

import trio

from coterie.actions.runner.built_in.action import ActionCall, ActionFailed, get_required_input
from coterie.actions.runner.built_in.job_socket import listen_to_job
from coterie.actions.runner.jobs.feature_actions import RunningJob
from coterie.features.items.pilot.executor import CannotStartItems
from coterie.features.items.pilot.item_inputs import ItemInputs
from coterie.features.items.pilot.pilot import Assignment, Pilot, PilotServices
from coterie.features.items.pilot.sandboxed_executor import SandboxedExecutor
from coterie.features.items.versions import get_list_version
from coterie.formats.generated_steps import EXECUTOR_INPUT, JOBS_INPUT, SERIAL_INPUT
from coterie.formats.parts import Part
from coterie.lists.executor_frames import SETTINGS_VARIABLE, SOCKET_VARIABLE, Separation
from coterie.sandbox.isolation.job_processes import CannotStart, JobCommand, LimitExceeded, SupervisorLost
from coterie.sandbox.output_reader import OutputListener
from coterie.system.file_range import FileRange
from coterie_protocols.names import PILOT_ACTION
from coterie_protocols.resources import parse_request
from coterie_protocols.scheduling.lists.jobs import find_dispatcher
from coterie_protocols.workflow.authority.job_authority import get_planned_authority


async def run_pilot_step(
    services: PilotServices, *, memory: int, slots: int, part_bytes: int, call: ActionCall, job: RunningJob
) -> None:
    """`memory` is the limit of each try. Raise ActionFailed, or UserError to release the claim."""
    assignment = _find_assignment(services, call, job)
    call.trace.block("it is the pilot of a list")
    module = get_required_input(call, EXECUTOR_INPUT)
    async with listen_to_job(call, SOCKET_VARIABLE, {}) as listener, trio.open_nursery() as nursery:
        settings = {
            "list_version": get_list_version(assignment.run, assignment.dispatcher),
            "part_bytes": part_bytes,
            "memory": memory,
            "is_serial": assignment.is_serial,
            "separation": services.separations.get(assignment.run.id) or Separation.MOUNTS,
            "items_at_once": _count_items_at_once(call, assignment, slots),
        }
        variables = {**call.variables, **call.env, SETTINGS_VARIABLE: json.dumps(settings)}
        command = JobCommand((sys.executable, "-P", "-m", module, "executor"), variables, call.source_dir)
        store = partial(_store_part, services, assignment)
        inputs = ItemInputs(services.run_blobs, assignment.run, assignment.account)
        with closing(SandboxedExecutor(call, listener, store, inputs)) as executor:
            nursery.start_soon(_run_process, call, command, executor)
            departure = await Pilot(services, assignment, executor, executor.mask).run()
        nursery.cancel_scope.cancel()
    if isinstance(departure, CannotStartItems):
        call.outputs["problem"] = str(departure)
        raise ActionFailed(str(departure))
    raise departure


async def _store_part(services: PilotServices, assignment: Assignment, content: FileRange) -> Part:
    file = await services.run_blobs.store_range(content, assignment.run.id, assignment.account)
    return Part(file.cid, file.size)


def _find_assignment(services: PilotServices, call: ActionCall, job: RunningJob) -> Assignment:
    node = services.run_blobs.node
    attempt = job.attempt
    run = node.runs.get(attempt.run)
    dispatcher = None if run is None else find_dispatcher(run, attempt.claimed_task)
    if run is None or dispatcher is None or not get_planned_authority(call.submission).is_trusted:
        raise ActionFailed(f"{PILOT_ACTION} is only for the jobs that `coterie exec` generates")
    owner = node.runs.get_owners(run)[-1]
    account = None if owner == node.me else owner
    is_serial = call.inputs.get(SERIAL_INPUT) == "true"
    return Assignment(run, attempt.claimed_task, attempt.claim, dispatcher.id, account, is_serial)


def _count_items_at_once(call: ActionCall, assignment: Assignment, slots: int) -> int:
    """A job that reserves CPUs sees only those."""
    jobs = call.inputs.get(JOBS_INPUT, "")
    if assignment.is_serial or parse_request(assignment.run.specs[assignment.task].labels).millicpus:
        return 1
    return max(1, min(slots, int(jobs)) if jobs.isdecimal() else slots)


async def _run_process(call: ActionCall, command: JobCommand, executor: SandboxedExecutor) -> None:
    """Its output goes to the log as it is, so nothing that an item prints is a workflow command."""
    try:
        ended = await call.processes.run(command, OutputListener(call.write, split_policy=call.masker))
    except LimitExceeded as error:
        executor.record_exit(str(error).replace("The job", "it").replace("to `runs-on`", "with --on"))
    except (CannotStart, SupervisorLost) as error:
        executor.record_exit(str(error))
    else:
        executor.record_exit(f"the program that runs the items has ended: {ended}")
