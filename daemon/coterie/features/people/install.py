"""Lets people act through comments, and serves run links and sign-in if they are configured."""

from collections.abc import Iterator
from functools import partial

from coterie.cluster.health_checks import CheckView
from coterie.features.host import FeatureHost
from coterie.features.people.actions import PersonActions
from coterie.features.people.comment_commands import CommentCommands
from coterie.features.people.settings import PeopleSettings
from coterie.features.people.web.assembly import build_web_server
from coterie.features.people.web.routes import Backend
from coterie_protocols.replica.queries.interface import ReplicaQueries


def install(host: FeatureHost) -> None:
    node, repositories, config = host.node, host.repositories, host.read_settings(PeopleSettings).run_links
    people = PersonActions(node, repositories, host.reruns)
    repositories.sync.serve_comments = CommentCommands(people).serve
    host.extensions.resolve_approvers = people.resolve_approvers
    if config.url:
        has_sign_in = config.sign_in is not None
        backend = Backend(
            node, host.daemon, host.overview, host.links, host.registry, repositories, people, has_sign_in
        )
        host.extensions.servers.append(build_web_server(config, backend).run)
    if config.sign_in:
        host.extensions.checks.append(partial(check_sign_in, node))


def check_sign_in(replica: ReplicaQueries) -> Iterator[CheckView]:
    if not replica.members.may_vouch(replica.me):
        message = "nobody can sign in here, because this machine may not vouch for people"
        yield CheckView("sign-in", "fail", message, "on an admin, add `vouch` to its roles with `coterie peer role`")
