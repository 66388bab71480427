"""Serves the relay to members, and gives this machine's jobs their tokens."""

from functools import partial

from coterie.features.host import FeatureHost
from coterie.features.relay.handshake import RELAY_SERVICE
from coterie.features.relay.issuer import RelayTokenIssuer
from coterie.features.relay.records.cache_deletion import DELETION_SERVICE, CacheDeleter
from coterie.features.relay.records.routes import RecordRoutes
from coterie.features.relay.server import RelayServer


def install(host: FeatureHost) -> None:
    repositories, directory = host.repositories, host.settings.data_dir / "relay"
    relay = RelayServer(
        host.node,
        host.plans,
        host.blob_fetcher,
        repositories.find_access,
        directory,
        repositories.clients.app,
        repositories.clients.budgets,
    )
    repositories.app_subscribers.append(partial(setattr, relay, "app"))
    host.streams.register(RELAY_SERVICE, relay.handle_stream)
    issuer = RelayTokenIssuer(relay, host.streams)
    host.extensions.job_tokens = issuer
    deleter = CacheDeleter(host.node, host.streams, issuer.tokens)
    host.streams.register(DELETION_SERVICE, deleter.handle_stream)
    relay.records = RecordRoutes(host, deleter).answer
