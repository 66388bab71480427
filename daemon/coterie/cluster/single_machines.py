"""The health check that names what stops working if one machine is down."""

import shlex
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence

from coterie.cluster.health_checks import SINGLE_MACHINE, CheckView
from coterie.formats.humanize import format_names
from coterie_protocols.consensus.paxos import is_quorum
from coterie_protocols.identity import PeerId
from coterie_protocols.replica.queries.interface import ReplicaQueries
from coterie_protocols.scheduling.repositories import Repository

_ADD_SERVER = "add a server with `coterie invite --server`"


def check_single_machines(
    replica: ReplicaQueries,
    pollers: Mapping[Repository, Collection[PeerId]],
    shared_repositories: Collection[str],
    shared_settings: Sequence[str],
    local_settings: Sequence[str],
    voters: Sequence[PeerId],
    signers: Collection[PeerId],
) -> Iterator[CheckView]:
    """Yield one warning for each machine that something depends on. A coterie of one machine gets none.

    `pollers` has the machines with access to each repository on a forge. The settings are those that servers use.
    """
    members = replica.members
    servers = set(members.find_with_role("server"))
    polled, unshared = defaultdict[PeerId, list[str]](list), defaultdict[PeerId, list[str]](list)
    for repository, machines in pollers.items():
        is_shared = repository.id in shared_repositories
        # The giver of a shared repository may be a laptop, which is no substitute for a server.
        reliable = (servers if is_shared else set[PeerId]()) or set(machines)
        if len(reliable) == 1:
            suffix = " (among servers)" if set(machines) - reliable else ""
            polled[machine := min(reliable)].append(repository.name + suffix)
            unshared[machine] += [] if is_shared else [f"{repository.server_url}/{repository.full_name}"]
    for machine in sorted(members) if len(members) > 1 else ():
        duties, fixes = list[str](), list[str]()
        own = local_settings if machine == replica.me else ()
        if machine in polled:
            duties.append(f"polling of {format_names(sorted(polled[machine]))}")
        if urls := sorted(unshared[machine]):
            url, repeat = (shlex.quote(urls[0]), "") if len(urls) == 1 else ("URL", " for each repository")
            fixes.append(f"run `coterie repository add {url} --shared --with-token`{repeat}")
        if names := [*own, *(shared_settings if servers == {machine} else ())]:
            duties.append(f"the settings {', '.join(names)}")
        if own:
            name = own[0] if len(own) == 1 else "NAME"
            fixes.append(f"run `coterie config set --shared {name} VALUE`, and `coterie config unset {name}` here")
        is_needed_voter = machine in voters and not is_quorum(voters, set(voters) - {machine})
        if duties and len(servers) < 2 and not is_needed_voter:  # the fix for a voter adds servers too
            fixes.insert(0, _ADD_SERVER)
        if set(signers) == {machine}:
            duties.append("OpenID Connect tokens")
            fixes.append("run `coterie oidc enable` on another admin's machine, and publish its keys")
        if is_needed_voter:
            duties.append("deployments, because the voters have no quorum without it")
            fixes.append(
                f"run `{shlex.join(('coterie', 'voters', 'set', *sorted(map(members.get_name, servers))))}`"
                if len(servers) > 2
                else "use three servers, which then become the voters: `coterie invite --server`"
            )
        if members.find_with_role("admin") == [machine] and not members.has_recovery_key():
            duties.append("admin access, because there is no other admin and no recovery key")
            fixes.append(f"run `coterie recovery new` on {members.get_name(machine)}, and store the key elsewhere")
        if duties:
            message = f"these depend on {members.get_name(machine)} alone: {'; '.join(duties)}"
            yield CheckView(SINGLE_MACHINE, "warn", message, "; ".join(fixes))
