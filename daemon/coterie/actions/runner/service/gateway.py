"""A job's gateway to its repository: a loopback port whose connections are forwarded to a relay.

Git uses the gateway as its proxy for the forge, so that remote URLs stay unchanged. For HTTPS, the gateway terminates
TLS with a certificate that only this job's git trusts.
"""

import re
import ssl
from collections.abc import AsyncGenerator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, nullcontext, suppress
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta
from functools import partial
from ipaddress import ip_address
from pathlib import Path
from socket import MSG_PEEK
from tempfile import NamedTemporaryFile
from typing import TYPE_CHECKING, Final
from urllib.parse import urlsplit
from urllib.request import proxy_bypass_environment  # type: ignore[attr-defined]  # missing from typeshed

import trio

from coterie.actions.runner.actions.action_sources import PrivateRemote
from coterie.actions.runner.job_helpers.git.git_program import LFS_URL_VARIABLE
from coterie.actions.runner.jobs.contexts import NODE_HOOK_VARIABLE, REMOTE_VARIABLE, JobConfig
from coterie.actions.runner.jobs.job_trace import JobTrace
from coterie.actions.runner.service.gh_config import GhConfig, open_gh_config
from coterie.actions.runner.service.http import serve_job
from coterie.actions.runner.service.service import LOOPBACK, TOKEN_S
from coterie.formats.hosts import is_loopback_host
from coterie.node.ports.relay import (
    API_PATH,
    GRAPHQL_PATH,
    REDIRECT_HEADER,
    REPOSITORY_PATH,
    SHARED_PATH,
    TOKEN_PREFIX,
    JobToken,
)
from coterie_protocols.workflow.model import PlannedJob
from coterie_protocols.workflow.planning.static_contexts import get_host_urls
from coterie_protocols.workflow.secrets.secret_usage import may_read_token
from coterie_protocols.workflow.secrets.secret_validation import TOKEN_NAME

if TYPE_CHECKING:
    from coterie.actions.runner.containers.job_containers import JobContainers

CONNECTIONS_MAX: Final = 24
HEAD_BYTES_MAX: Final = 8192
HANDSHAKE_S_MAX: Final = 30.0
LFS_SILENCE_S_MAX: Final = 3600
"""The relay is silent while it passes a verified upload on to the forge, and git-lfs would give up after 30 s."""
_READABLE: Final = 0o644
"""The mode of files that a container reads, since it may run as any user."""
_NODE_HOOK: Final = Path(__file__).with_name("gateway_hook.cjs")

ListenerServer = Callable[[trio.SocketListener], None]


@dataclass(slots=True)
class Gateway:
    """A running gateway. `config` is the job's configuration with the token and the gateway applied.

    `urls` are the host's URLs for connected containers, and `git_config` has the settings that route git.
    """

    port: int
    config: JobConfig
    urls: Mapping[str, str]
    git_config: Sequence[tuple[str, str]]
    serve: ListenerServer
    gh: GhConfig | None
    _other_ports: dict[int, ListenerServer] = field(default_factory=dict[int, ListenerServer])
    _other_variables: dict[str, str] = field(default_factory=dict[str, str], repr=False)
    _container_id: str = ""
    _lock: trio.Lock = field(default_factory=trio.Lock)

    def add_port(self, port: int, serve: ListenerServer, variables: Mapping[str, str]) -> None:
        """Give the job and its containers another loopback port, and the variables that name it."""
        self._other_ports[port] = serve
        self._other_variables |= variables
        self.config = replace(self.config, base_env={**self.config.base_env, **variables})

    async def find_shared(self, full_name: str) -> PrivateRemote:
        """Return the remote through which the relay serves a repository if it is shared with the job's."""
        token = self.config.secrets[TOKEN_NAME]
        return PrivateRemote(f"http://{LOOPBACK}:{self.port}{SHARED_PATH}/{full_name}.git", f"Bearer {token}")

    async def connect_containers(self, containers: "JobContainers") -> str:
        """Open the same port in the job container or, if there is none, in a namespace for container actions.

        Return the ID of the container whose network has the port. Raise JobStepFailed or OSError on failure.
        """
        from coterie.actions.runner.containers.loopback import listen_in_container, listen_in_new_namespace

        async with self._lock:
            if not self._container_id:
                factory, network = await containers.open(), containers.build_network_options()
                if containers.job is None:
                    id_, listener = await listen_in_new_namespace(factory, network, self.port)
                else:
                    id_, listener = containers.job.id, await listen_in_container(factory, containers.job.id, self.port)
                self.serve(listener)
                for port, serve in self._other_ports.items():
                    serve(await listen_in_container(factory, id_, port))
                self._container_id = id_
        return self._container_id

    def build_container_variables(self, base_env: Mapping[str, str]) -> dict[str, str]:
        """Return the variables with which a connected container, whose own are `base_env`, uses the gateway."""
        host_env = self.config.base_env
        env = {
            name: host_env[name] for name in (REMOTE_VARIABLE, NODE_HOOK_VARIABLE, LFS_URL_VARIABLE) if name in host_env
        }
        env |= self._other_variables
        env["GIT_CONFIG_COUNT"] = base_env.get("GIT_CONFIG_COUNT", "0")
        for setting in self.git_config:
            _add_git_config(env, *setting)
        return {**env, "GITHUB_API_URL": self.urls["api_url"], "GITHUB_GRAPHQL_URL": self.urls["graphql_url"]}


@asynccontextmanager
async def open_gateway(
    token: JobToken, config: JobConfig, job: PlannedJob, runs_actions: bool
) -> AsyncGenerator[Gateway]:
    """Serve the job's connections until the context exits. `runs_actions` is true if it uses third-party actions."""
    [listener] = await trio.open_tcp_listeners(0, host=LOOPBACK)
    port: int = listener.socket.getsockname()[1]
    url, urls = f"http://{LOOPBACK}:{port}", get_host_urls(config.submission.git)
    env, remote, tls = {**config.base_env, REMOTE_VARIABLE: token.remote}, urlsplit(token.remote), None
    if remote.scheme in ("http", "https"):
        # Git sends a checkout's token to the whole server, which does not know a token that Coterie has issued.
        path = remote.path.rstrip("/").removesuffix(".git")
        paths = (path, f"{path}.git") if token.is_supplied else ("/",)
        tls = _route_git(env, f"{remote.scheme}://{remote.netloc}", paths, url, config.workspace.files)
        _add_git_config(env, f"lfs.{remote.scheme}://{remote.netloc}.activityTimeout", str(LFS_SILENCE_S_MAX))
    else:
        _add_git_config(env, f"url.{url}{REPOSITORY_PATH}.insteadOf", token.remote)
    added = range(int(config.base_env.get("GIT_CONFIG_COUNT", "0")), int(env["GIT_CONFIG_COUNT"]))
    git_config = [(env[f"GIT_CONFIG_KEY_{index}"], env[f"GIT_CONFIG_VALUE_{index}"]) for index in added]
    host_type = config.submission.git.host_type
    may_call_api = runs_actions or any(may_read_token(text, host_type) for text in config.submission.files.values())
    relayed_urls = urls
    if not token.has_forge and not token.is_supplied:  # any other address would send the token to an unrelated host
        server = urls["server_url"] if token.remote.startswith(f"{urls['server_url']}/") else url
        urls = relayed_urls = {"server_url": server, "api_url": url + API_PATH, "graphql_url": ""}
    elif not token.is_supplied and may_call_api:
        env |= _install_node_hook(urls["api_url"], port, config.workspace.files) if runs_actions else {}
        relayed_urls = {**urls, "api_url": url + API_PATH, "graphql_url": urls["graphql_url"] and url + GRAPHQL_PATH}
        if job.container is None:  # a container gets the addresses only if `connect_containers` succeeds
            urls = relayed_urls
    # git-lfs ignores proxies for a server on loopback.
    if token.has_forge and not token.is_supplied and is_loopback_host(remote.hostname):
        env[LFS_URL_VARIABLE] = f"{url}{remote.path.rstrip('/').removesuffix('.git')}.git/info/lfs"
    config.masker.add(token.value)
    if not token.value.startswith(TOKEN_PREFIX):  # the forge accepts it directly
        config.trace.block("the use of its token cannot be observed")
    job_config = replace(config.with_token(token.value), base_env=env, host_urls=urls)
    needs_gh = may_call_api and (token.value.startswith(TOKEN_PREFIX) or token.serves_records)
    with listener.socket, open_gh_config(config.workspace, token.value) if needs_gh else nullcontext() as gh:
        async with trio.open_nursery() as nursery:
            forward = partial(_forward, token, tls, trio.Semaphore(CONNECTIONS_MAX), config.trace)

            def serve(opened: trio.SocketListener) -> None:
                nursery.start_soon(serve_job, opened, forward)

            serve(listener)
            if gh is not None:
                serve(gh.listener)
            yield Gateway(port, job_config, relayed_urls, git_config, serve, gh)
            nursery.cancel_scope.cancel()


async def _forward(
    token: JobToken, tls: ssl.SSLContext | None, slots: trio.Semaphore, trace: JobTrace, stream: trio.SocketStream
) -> None:
    trace.record_connection()
    with suppress(trio.BrokenResourceError, trio.TooSlowError, ConnectionError):  # the client has gone away
        with trio.fail_after(HANDSHAKE_S_MAX):
            is_tunnel = await stream.socket.recv(1, MSG_PEEK) == b"C"  # CONNECT is the only method with this initial
            connection = await _accept_tunnel(stream, tls) if is_tunnel and tls else stream
        async with slots, connection:
            await token.forward(connection)


async def _accept_tunnel(stream: trio.SocketStream, tls: ssl.SSLContext) -> trio.abc.Stream:
    head = b""
    while not head.endswith(b"\r\n\r\n"):
        data = await stream.receive_some(HEAD_BYTES_MAX)
        head += data
        if not data or len(head) > HEAD_BYTES_MAX:
            raise trio.BrokenResourceError("invalid CONNECT request")
    await stream.send_all(b"HTTP/1.1 200 OK\r\n\r\n")
    return trio.SSLStream(stream, tls, server_side=True, https_compatible=True)


def _route_git(
    env: dict[str, str], server: str, paths: Sequence[str], gateway: str, directory: Path
) -> ssl.SSLContext | None:
    """Make git reach `paths` on `server` through the gateway. Return the context for terminating TLS, if any."""
    parts = urlsplit(server)
    # Git ignores every proxy for hosts in `no_proxy`, so their URLs are rewritten instead.
    no_proxy = env.get("no_proxy") or env.get("NO_PROXY", "")
    is_exempt = proxy_bypass_environment(parts.netloc, {"no": no_proxy}) or (
        "/" in no_proxy and re.fullmatch(r"[0-9.]+|.*:.*", parts.hostname or "")  # an address range may match
    )
    for path in paths:
        setting = (
            (f"url.{gateway}{path}.insteadOf", server + path) if is_exempt else (f"http.{server}{path}.proxy", gateway)
        )
        _add_git_config(env, *setting)
    if is_exempt or parts.scheme != "https":
        return None
    certificate, tls = _create_certificate(parts.hostname or "")
    trusted = directory / "gateway.pem"
    bundle = Path(env.get("GIT_SSL_CAINFO", ""))
    trusted.write_bytes(certificate + (bundle.read_bytes() if bundle.is_file() else b""))
    trusted.chmod(_READABLE)
    if "GIT_SSL_CAINFO" in env:  # the variable overrides git's configuration
        env["GIT_SSL_CAINFO"] = str(trusted)
    for path in paths:
        _add_git_config(env, f"http.{server}{path}.sslCAInfo", str(trusted))
    return tls


def _add_git_config(env: dict[str, str], key: str, value: str) -> None:
    index = int(env.get("GIT_CONFIG_COUNT", "0"))
    env |= {"GIT_CONFIG_COUNT": str(index + 1), f"GIT_CONFIG_KEY_{index}": key, f"GIT_CONFIG_VALUE_{index}": value}


def _install_node_hook(api_url: str, port: int, directory: Path) -> Mapping[str, str]:
    """Return the variables that redirect JavaScript actions which ignore GITHUB_API_URL."""
    api = urlsplit(api_url)
    hosts = [f"{api.hostname}:{api_port}" for api_port in ((api.port,) if api.port else (443, 80))]
    hosts += [f"uploads.{hosts[0].removeprefix('api.')}"] if not api.path else []
    hook = directory / _NODE_HOOK.name
    hook.write_text(f"{_NODE_HOOK.read_text()}\nredirect({hosts!r}, {port}, {REDIRECT_HEADER!r});\n")
    hook.chmod(_READABLE)
    return {NODE_HOOK_VARIABLE: str(hook)}


def _create_certificate(hostname: str) -> tuple[bytes, ssl.SSLContext]:
    """Return a new self-signed certificate in PEM format, and a server context that presents it."""
    from cryptography import x509  # slow to import
    from cryptography.hazmat.primitives import hashes, serialization
    from cryptography.hazmat.primitives.asymmetric import ec

    alternative_name: x509.GeneralName
    try:
        alternative_name = x509.IPAddress(ip_address(hostname))
    except ValueError:
        alternative_name = x509.DNSName(hostname.encode("idna").decode())
    key, now = ec.generate_private_key(ec.SECP256R1()), datetime.now(UTC)
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "Coterie job gateway")])
    validity = now - timedelta(hours=1), now + timedelta(seconds=TOKEN_S)
    builder = x509.CertificateBuilder(name, name, key.public_key(), x509.random_serial_number(), *validity)
    signed = builder.add_extension(x509.SubjectAlternativeName([alternative_name]), False).sign(key, hashes.SHA256())
    pem = serialization.Encoding.PEM
    certificate = signed.public_bytes(pem)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    with NamedTemporaryFile(buffering=0) as file:  # the ssl module loads keys only from files
        file.write(
            certificate + key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
        )
        context.load_cert_chain(file.name)
    return certificate, context
