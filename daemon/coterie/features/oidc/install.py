"""Connects the signer to members, to this machine's jobs and to the API."""

from coterie.features.host import FeatureHost
from coterie.features.oidc.claims import ClaimResolver
from coterie.features.oidc.issuer import IdentityIssuer
from coterie.features.oidc.keys import KeyFile
from coterie.features.oidc.read_barrier import HEADS_SERVICE, ReadBarrier
from coterie.features.oidc.routes import add_oidc_routes
from coterie.features.oidc.service import KEY_FILE, OidcService
from coterie.features.oidc.signer import SIGNER_SERVICE, Signer
from coterie.system.wall_clock import unix_ms


def install(host: FeatureHost) -> None:
    node, extensions = host.node, host.extensions
    keys, barrier = KeyFile(host.settings.data_dir / KEY_FILE), ReadBarrier(node, host.streams)
    claims = ClaimResolver(node, host.blobs, host.jobs, host.job_values)
    signer = Signer(node, keys, barrier, claims, host.plans, host.blob_fetcher, unix_ms)
    host.streams.register(HEADS_SERVICE, barrier.handle_stream)
    host.streams.register(SIGNER_SERVICE, signer.handle_stream)
    assert extensions.job_tokens is not None, "the relay is installed first"
    extensions.job_tokens = IdentityIssuer(extensions.job_tokens, signer, host.streams)
    add_oidc_routes(extensions.routes, OidcService(node, keys, barrier, unix_ms))
