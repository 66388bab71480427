"""Points pip at the submitter's indexes, and checks first that this machine can use each of them.

pip skips an index that is missing, unreachable or that rejects it, and then takes a package of the same name from
another one.
"""

import base64
import os
from collections.abc import Generator, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Final
from urllib.parse import unquote, urlsplit

from coterie.formats.generated_steps import LOGIN_SECRET
from coterie.formats.index_tokens import IndexTokens, find_hidden_origin
from coterie.formats.package_sources import PackageSources, has_login, is_pypi, is_remote, remove_logins
from coterie.generated.local_requirements import read_index_options, to_path
from coterie.system.pip_settings import (
    INDEX,
    LINKS,
    LOCATIONS,
    NO_INDEX,
    TRUSTED_HOSTS,
    name_variable,
    read_pip_settings,
)
from coterie_protocols.errors import UserError

if TYPE_CHECKING:
    import httpx

ANSWER_S_MAX: Final = 60.0
_OTHER_INDEX: Final = "choose machines that can with --on, or name another index with --index-url in the requirements"


class PackageIndexes:
    """The working directory must be pip's. The constructor and the methods raise UserError."""

    def __init__(self, lines: Sequence[str], sources: PackageSources) -> None:
        self._sources = sources
        self._own = read_pip_settings()
        self._listed, self._names = read_index_options(lines)
        self._settings = self._own | {option: list(words) for option, words in sources.settings.items()}
        self._settings[TRUSTED_HOSTS] = [*self._own.get(TRUSTED_HOSTS, ()), *sources.settings.get(TRUSTED_HOSTS, ())]
        self._logins = self._collect_logins()

    def describe(self) -> list[str]:
        """Return what decides which index a package comes from."""
        return [remove_logins(" ".join(self._settings.get(option, ()))) for option in (*LOCATIONS, NO_INDEX)]

    def _collect_logins(self) -> dict[str, tuple[str, str]]:
        """Return the user and the password for each host. The secret overrides the machine's settings."""
        passed = os.environ.get(LOGIN_SECRET, "").split()
        if not all(map(is_remote, passed)):
            raise UserError(f"the secret {LOGIN_SECRET} is not a login for an index", _advise_login("HOST"))
        known = [url for part in (self._own, self._listed) for option in LOCATIONS for url in part.get(option, ())]
        urls = [urlsplit(url) for url in (*known, *passed) if has_login(url)]
        return {url.hostname or "": (unquote(url.username or ""), unquote(url.password or "")) for url in urls}

    def _list_required(self) -> Iterator[tuple[str, str]]:
        """Yield the options and locations that the submitter has chosen, and that pip would use."""
        for option in LOCATIONS:
            locations = list(self._sources.settings.get(option, ()))
            if option in self._sources.passed:
                locations = os.environ.get(name_variable(option), "").split()
            if option != LINKS and INDEX in self._listed:  # such a line replaces all indexes before it
                locations = []
            if option == LINKS or NO_INDEX not in self._listed:
                yield from ((option, location) for location in (*locations, *self._listed.get(option, ())))

    def check(self) -> None:
        for option, location in self._list_required():
            if is_remote(location):
                if not is_pypi(location):
                    self._check_remote(remove_logins(location), is_index=option != LINKS)
            elif not os.path.exists(to_path(location)):
                hint = (
                    f"send it with the project, or leave it out; for a setting of pip: --env {name_variable(option)}="
                )
                raise UserError(f"this machine lacks the package index {location}, which you use as {option}", hint)

    def _check_remote(self, url: str, *, is_index: bool) -> None:
        import httpx  # slow to import

        host = urlsplit(url).hostname or ""
        if url in self._sources.guarded and host not in self._logins:
            raise UserError(f"the package index {url} needs your login", _advise_login(host))
        # An index in an object store answers 403 for a package that it lacks, so only some page must be readable.
        pages = [f"{url.rstrip('/')}/{name}/" for name in (*self._names, "pip") if is_index] + [url]
        status = 0
        try:
            with self._connect(url) as client:
                for page in pages:
                    with client.stream("GET", page) as response:
                        status = response.status_code
                    if status != httpx.codes.FORBIDDEN:
                        break
        except (httpx.HTTPError, httpx.InvalidURL) as error:
            raise UserError(f"this machine cannot reach the package index {url}: {error}", _OTHER_INDEX) from None
        if status >= httpx.codes.BAD_REQUEST and status != httpx.codes.NOT_FOUND:
            hint = _advise_login(host) if status in (httpx.codes.UNAUTHORIZED, httpx.codes.FORBIDDEN) else "try again"
            raise UserError(f"the package index {url} answers this machine with status {status}", hint)

    def _connect(self, url: str) -> "httpx.Client":
        """Return a client that has pip's login, certificates and proxy."""
        import httpx

        context = httpx.create_ssl_context()
        context.load_default_certs()
        for path in filter(os.path.isfile, (" ".join(self._own.get("cert", ())), os.getenv("REQUESTS_CA_BUNDLE", ""))):
            context.load_verify_locations(path)
        if self._own.get("client-cert"):
            context.load_cert_chain(" ".join(self._own["client-cert"]))
        parts = urlsplit(url)
        is_trusted = {parts.netloc, parts.hostname} & {*self._settings[TRUSTED_HOSTS], *self._listed[TRUSTED_HOSTS]}
        return httpx.Client(
            auth=self._logins.get(parts.hostname or ""),
            verify=False if is_trusted else context,
            proxy=next(iter(self._own.get("proxy", ())), None),
            timeout=ANSWER_S_MAX,
            follow_redirects=True,
        )

    @contextmanager
    def provide_variables(self) -> Generator[dict[str, str]]:
        """Yield pip's environment. The logins are in no URL, so that pip cannot print or record them."""
        from tempfile import NamedTemporaryFile

        env = {name: value for name, value in os.environ.items() if name != LOGIN_SECRET}
        for option in self._sources.settings:
            words = [
                Path(word).resolve().as_uri() if word.startswith("./") else word for word in self._settings[option]
            ]
            env[name_variable(option)] = " ".join(words) or " "  # pip ignores an empty variable
        with NamedTemporaryFile("w", encoding="utf-8") as netrc:
            for host, (user, password) in self._logins.items():
                netrc.write(f"machine {host} login {_quote(user)} password {_quote(password)}\n")
                env["NETRC"] = netrc.name
                _add_git_login(env, host, user, password)
            netrc.flush()
            yield env


def read_index_tokens() -> IndexTokens:
    """Return those in the secret and in this machine's settings. Raise UserError."""
    settings = read_pip_settings()
    own = (url for option in LOCATIONS for url in settings.get(option, ()))
    return IndexTokens((os.environ.get(LOGIN_SECRET, ""), *own))


def restore_tokens(text: str, tokens: IndexTokens) -> str:
    """Raise UserError if one is missing."""
    restored = tokens.restore(text)
    if origin := find_hidden_origin(restored):
        raise UserError(
            f"the path of the package index at {origin} has stayed with you, because it could contain a token",
            f"pass the index's whole URL as the secret {LOGIN_SECRET}; see docs/guides/packages.md",
        )
    return restored


def _advise_login(host: str) -> str:
    return f"pass https://USER:PASSWORD@{host} as the secret {LOGIN_SECRET}; see docs/guides/packages.md"


def _quote(word: str) -> str:
    return '"' + word.replace("\\", "\\\\").replace('"', '\\"') + '"'


def _add_git_login(env: dict[str, str], host: str, user: str, password: str) -> None:
    """Git does not read the variable NETRC."""
    number = int(env.get("GIT_CONFIG_COUNT") or 0)
    token = base64.b64encode(f"{user}:{password}".encode()).decode()
    env["GIT_CONFIG_COUNT"] = str(number + 1)
    env[f"GIT_CONFIG_KEY_{number}"] = f"http.https://{host}/.extraHeader"
    env[f"GIT_CONFIG_VALUE_{number}"] = f"Authorization: Basic {token}"
