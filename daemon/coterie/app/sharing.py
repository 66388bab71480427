"""Connects the shared repositories and settings with the services that report on them."""

from collections.abc import Iterator

from coterie.cluster.health_checks import CheckView
from coterie.cluster.members.views import CredentialView
from coterie.cluster.oidc_signers import list_signers
from coterie.cluster.single_machines import check_single_machines
from coterie.forge.sync.added_poller import read_pollers
from coterie.forge.sync.shared_repositories import SharedRepositories
from coterie.settings.shared_settings import list_shareable
from coterie.settings.sharing import SharedSettings, describe_setting
from coterie_protocols.dialects import DIALECTS
from coterie_protocols.workflow.secrets.shared_values import SharedRecord


def describe_credential(repositories: SharedRepositories, record: SharedRecord) -> CredentialView | None:
    return describe_setting(record) or repositories.describe(record)


def check_sharing(repositories: SharedRepositories, settings: SharedSettings) -> Iterator[CheckView]:
    """Report what depends on one machine, and what has not reached this one."""
    node, view, markers = settings.values.node, settings.get_view(), list_shareable()
    added = (item for item in node.coterie.repositories if item.mode == "added" and not item.state)
    pollers = {item: read_pollers(node, item).keys() for item in added if item.host_type in DIALECTS}
    for_servers = [item.name for item in view.settings if not markers[item.name].is_for_all]
    unshared, voters, signers = settings.list_unshared(), node.finality.voters, list_signers(node)
    yield from check_single_machines(node, pollers, repositories.shares, for_servers, unshared, voters, signers)
    if for_servers and not view.servers:
        message = f"no machine uses the shared settings {', '.join(for_servers)}, because none is a server"
        yield CheckView("sharing", "warn", message, "run `coterie invite --server`, or see: coterie peer role --help")
    for name in (item.name for item in view.settings if item.state == "invalid"):
        fix = f"on an admin's machine, run `coterie config set --shared {name} VALUE`"
        yield CheckView("sharing", "warn", f"this machine ignores the shared `{name}`, which is invalid", fix)
    values = settings.values
    if any(
        node.me in values.list_readers(item) and node.me not in values.get_recipients(item)
        for item in values.list_secrets()
    ):
        message = "some shared credentials or settings are not encrypted for this machine yet"
        yield CheckView("sharing", "warn", message, "start another server, or the machine that shared them")
