"""Gives this machine's jobs the action, and makes the machine a holder for the others."""

from functools import partial

from coterie.actions.runner.built_in.action import ActionCall
from coterie.actions.runner.jobs.contexts import JobAttempt
from coterie.actions.runner.jobs.feature_actions import RunningJob
from coterie.actions.runner.jobs.job_trace import JobTrace
from coterie.features.host import FeatureHost
from coterie.features.state.action import identify_job, read_name, run_state_step
from coterie.features.state.attempt import AttemptKeeper
from coterie.features.state.command_step import CommandStep
from coterie.features.state.exchange import STATE_SERVICE, StateClient, StateServer
from coterie.features.state.named.daemon_directory import open_daemon_directory
from coterie.features.state.named.install import build_named_keeper, install_named_state
from coterie.features.state.retention import StateRetention
from coterie.features.state.saved_parts import KeptParts
from coterie.features.state.saves import Slot, hash_json
from coterie.features.state.store import StateStore
from coterie.features.state.upkeep import StateUpkeep
from coterie.formats.saved_output import OUTPUTS_INPUT
from coterie_protocols.names import STATE_ACTION, Cid
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.scheduling.runs.run_numbers import get_first_run


def install(host: FeatureHost) -> None:
    node = host.node
    inventory = host.inventory
    store = StateStore(host.settings.data_dir, node, host.blob_fetcher.quotas)
    client = StateClient(node, host.streams, store)
    retention = StateRetention(node, store, lambda used: inventory.limits(inventory.free_bytes() + used))
    upkeep = StateUpkeep(client, retention)
    named = install_named_state(host)

    def build_keeper(call: ActionCall, attempt: JobAttempt) -> AttemptKeeper:
        slot = Slot(attempt.first_run or attempt.run, attempt.run, attempt.claimed_task, identify_job(attempt))
        return AttemptKeeper(client, host.sign, slot, attempt.claim, call.trace)

    async def run_step(call: ActionCall, job: RunningJob) -> None:
        name = read_name(call)
        keeper = build_keeper(call, job.attempt)
        named_keeper = build_named_keeper(named, name, call, job.attempt) if name else None
        if OUTPUTS_INPUT not in call.inputs:
            await run_state_step(call, job, named_keeper or keeper)
        elif named_keeper is None:
            await CommandStep(call, job, keeper).run_unnamed()
        else:
            await CommandStep(call, job, keeper).run_named(named_keeper, named.register, name)

    def open_parts(run: Run, task: str, claim: Cid) -> KeptParts:
        slot = Slot(get_first_run(run), run.id, task, hash_json([task, {}]))
        return KeptParts(AttemptKeeper(client, host.sign, slot, claim, JobTrace()))

    host.extensions.save_openers.append(open_parts)
    host.extensions.state_openers.append(partial(open_daemon_directory, named, host.blobs))
    host.streams.register(STATE_SERVICE, StateServer(node, store, retention.would_keep, host.is_leaving).handle_stream)
    host.extensions.actions[STATE_ACTION] = run_step
    host.extensions.stores.append(upkeep)
    host.extensions.tasks.append(upkeep.run)
