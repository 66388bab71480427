"""Lets people act through comments, and serves run links and sign-in if they are configured."""

from collections.abc import Iterator
from functools import partial

import structlog

from coterie.api.routing import Api
from coterie.cluster.health_checks import CheckView
from coterie.features.host import FeatureHost
from coterie.features.people.actions import PersonActions
from coterie.features.people.comment_commands import CommentCommands
from coterie.features.people.settings import PeopleSettings, WebServerConfig
from coterie.features.people.web.assembly import build_web_server, check_web_settings
from coterie.features.people.web.routes import Backend
from coterie.settings.settings import Settings
from coterie_protocols.errors import UserError
from coterie_protocols.replica.queries.interface import ReplicaQueries

log = structlog.get_logger(__name__)


def install(host: FeatureHost) -> None:
    node, repositories = host.node, host.repositories
    people = PersonActions(node, repositories, host.reruns)
    repositories.sync.serve_comments = CommentCommands(people).serve
    host.extensions.resolve_approvers = people.resolve_approvers
    check_web_settings(_get_config(host.reloader.current))
    host.reloader.add_check(lambda settings: check_web_settings(_get_config(settings)))
    host.extensions.servers.append(
        lambda api: host.reloader.rerun_on_change(("run_links",), partial(_serve, host, people, api))()
    )
    host.extensions.checks.append(lambda: check_sign_in(node, host.read_settings(PeopleSettings).run_links))


def _get_config(settings: Settings) -> WebServerConfig:
    """A shared `sign_in` does not apply where the local `url` has a path, or is empty."""
    config = settings.read(PeopleSettings).run_links
    return config if config.allows_sign_in else config.model_copy(update={"sign_in": None})


async def _serve(host: FeatureHost, people: PersonActions, api: Api, settings: Settings) -> None:
    config = _get_config(settings)
    if not config.url:
        return
    has_sign_in = config.sign_in is not None
    backend = Backend(
        host.node, host.daemon, host.overview, host.links, host.registry, host.repositories, people, has_sign_in
    )
    try:
        server = build_web_server(config, backend)
    except UserError as error:
        log.warning("cannot serve run links", reason=error.message, hint=error.hint)
    else:
        await server.run(api)


def check_sign_in(replica: ReplicaQueries, config: WebServerConfig) -> Iterator[CheckView]:
    if config.sign_in is None or not config.url:
        return
    if not config.allows_sign_in:
        message = "nobody can sign in here, because this machine's `run_links.url` has a path"
        yield CheckView("sign-in", "fail", message, "run `coterie config unset run_links.url` to use the shared URL")
    elif not replica.members.may_vouch(replica.me):
        message = "nobody can sign in here, because this machine may not vouch for people"
        yield CheckView("sign-in", "fail", message, "on an admin, run `coterie peer role NAME --add vouch`")
