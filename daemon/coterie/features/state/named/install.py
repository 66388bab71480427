"""Makes this machine a holder of named states, and chooses how each job may use one."""

from typing import Final

from coterie.actions.runner.built_in.action import ActionCall, ActionFailed
from coterie.actions.runner.jobs.contexts import JobAttempt
from coterie.features.host import FeatureHost
from coterie.features.state.keeper import Keeper
from coterie.features.state.named.client import NamedClient
from coterie.features.state.named.holder import NAMED_STATE_SERVICE, Holder
from coterie.features.state.named.keeper import TAINTED, Reader, TurnKeeper
from coterie.features.state.named.lineage import Lineage
from coterie.features.state.named.name_claims import NameClaims
from coterie.features.state.named.owners import require_owner
from coterie.features.state.named.record import Writer
from coterie.features.state.named.register import Register
from coterie.features.state.named.routes import add_change_routes, add_claim_route, add_query_routes
from coterie.features.state.named.service import NamedService
from coterie.features.state.named.store import NamedStore
from coterie.features.state.named.upkeep import NamedUpkeep
from coterie.features.state.saves import hash_json
from coterie_protocols.errors import TryLater, UserError
from coterie_protocols.policy import DeniedByPolicy
from coterie_protocols.privileges import explain_missing_privilege
from coterie_protocols.workflow.authority.job_authority import get_planned_authority

SUBJECT_CHARS_MAX: Final = 256


def install_named_state(host: FeatureHost) -> NamedClient:
    store = NamedStore(host.settings.data_dir, host.node.me, host.blob_fetcher.quotas)
    holder = Holder(Register(host.node), store, host.is_leaving)
    host.streams.register(NAMED_STATE_SERVICE, holder.handle_stream)
    client = NamedClient(holder, host.streams)
    upkeep = NamedUpkeep(client)
    host.extensions.stores.append(upkeep)
    host.extensions.tasks.append(upkeep.run)
    service = NamedService(client)
    add_query_routes(host.extensions.routes, service)
    add_change_routes(host.extensions.routes, service)
    add_claim_route(host.extensions.routes, service, NameClaims(client))
    return client


def build_named_keeper(client: NamedClient, name: str, call: ActionCall, attempt: JobAttempt) -> Keeper:
    """Raise ActionFailed, or UserError if another machine should try."""
    node = client.node
    if not get_planned_authority(call.submission).is_trusted:
        return Reader(client, name, (), "it runs code from a fork or from Dependabot")
    if node.members.lacks_privilege(node.me, "state"):  # the plan shows no name that a step computes
        raise DeniedByPolicy(f"it {explain_missing_privilege('state')}")
    run = node.runs.get(attempt.run)
    if run is None:
        raise TryLater("the run is no longer valid")
    access = node.runs.get_state_access(run, name)
    address = access.address
    is_reader = bool(access.restriction) or call.trace.is_run_tainted()
    try:
        client.register.read(address)
        if is_reader:  # a writer checks this once it has its turn
            require_owner(client.register, address, call.submission.git)
    except UserError as error:
        raise ActionFailed(error.describe()) from None
    if address.repository_id and (not address.ref or len(address.subject) > SUBJECT_CHARS_MAX):
        raise ActionFailed(f"the state's name and the ref must have fewer than {SUBJECT_CHARS_MAX} characters together")
    lineage = Lineage(client.register, address, call.submission.git.default_branch)
    if is_reader:
        return Reader(client, name, (address, *lineage.list_seeds()), access.restriction or TAINTED)
    writer = Writer(attempt.run, attempt.claim, node.me, hash_json(attempt.task)[:16])
    return TurnKeeper(client, lineage, access, writer, attempt.claimed_task, call.trace, call.submission.git)
