"""Serves the relay to members, and gives this machine's jobs their tokens."""

from functools import partial

from coterie.features.host import FeatureHost
from coterie.features.relay.handshake import RELAY_SERVICE
from coterie.features.relay.issuer import RelayTokenIssuer
from coterie.features.relay.records.job_exchange import EXCHANGE_SERVICE, JobExchange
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
    exchange = JobExchange(host.node, host.streams, issuer.tokens)
    host.streams.register(EXCHANGE_SERVICE, exchange.handle_stream)
    relay.records = RecordRoutes(host, exchange).answer
