"""Tests for parsing owners and hosts, and for deriving their API URLs."""

import httpx
import pytest

from coterie.forge.client.responses import ForgeUnreachable
from coterie.forge.hosts import detect_forge, parse_host, parse_owner
from coterie_protocols.errors import UserError


@pytest.mark.parametrize(
    ("text", "shown", "api", "graphql"),
    [
        ("acme", "github.com/acme", "https://api.github.com", "https://api.github.com/graphql"),
        ("@acme", "github.com/acme", "https://api.github.com", "https://api.github.com/graphql"),
        ("github.com/acme/", "github.com/acme", "https://api.github.com", "https://api.github.com/graphql"),
        ("https://github.com/acme", "github.com/acme", "https://api.github.com", "https://api.github.com/graphql"),
        ("acme.ghe.com/team", "acme.ghe.com/team", "https://api.acme.ghe.com", "https://api.acme.ghe.com/graphql"),
        (
            "git.example.org/a",
            "git.example.org/a",
            "https://git.example.org/api/v3",
            "https://git.example.org/api/graphql",
        ),
        ("codeberg.org/acme", "codeberg.org/acme", "https://codeberg.org/api/v1", ""),
        ("http://[::1]:3000/a", "[::1]:3000/a", "http://[::1]:3000/api/v3", "http://[::1]:3000/api/graphql"),
    ],
)
def test_parses_the_common_owner_formats(text: str, shown: str, api: str, graphql: str) -> None:
    owner = parse_owner(text, {})
    assert (str(owner), owner.host.api, owner.host.graphql) == (shown, api, graphql)


@pytest.mark.parametrize(
    "text", ["", "/", "acme/app", "a b", "https://", "ftp://host/a", "https://me:pw@host/a", "a;b"]
)
def test_an_invalid_owner_is_rejected_with_a_hint(text: str) -> None:
    with pytest.raises(UserError) as raised:
        parse_owner(text, {})
    assert raised.value.hint


def test_github_environment_variables_override_the_api_url() -> None:
    environment = {"GITHUB_API_URL": "http://127.0.0.1:9/api/v3/"}
    assert parse_owner("acme", environment).host.api == "http://127.0.0.1:9/api/v3"
    assert parse_owner("acme", environment).host.graphql == "http://127.0.0.1:9/api/graphql"
    assert parse_owner("git.example.org/acme", environment).host.api == "https://git.example.org/api/v3"
    assert parse_host("", {"GH_HOST": "git.example.org"}).name == "git.example.org"


@pytest.mark.parametrize(
    ("version", "kind", "api"),
    [
        ("1.27.0", "gitea", "https://git.example.org/api/v1"),
        ("11.0.3+gitea-1.22.0", "forgejo", "https://git.example.org/api/v1"),
        (None, "github", "https://git.example.org/api/v3"),
    ],
)
async def test_detects_the_forge_type_of_an_unknown_host(version: str | None, kind: str, api: str) -> None:
    def answer(request: httpx.Request) -> httpx.Response:
        assert "authorization" not in request.headers
        return httpx.Response(200, json={"version": version}) if version else httpx.Response(404)

    async with httpx.AsyncClient(transport=httpx.MockTransport(answer)) as http:
        host = await detect_forge(parse_host("git.example.org", {}), http)
    assert (host.kind, host.api, host.is_assumed) == (kind, api, False)


async def test_an_unreachable_host_is_reported_with_its_url() -> None:
    def answer(request: httpx.Request) -> httpx.Response:
        raise httpx.ConnectError("", request=request)

    async with httpx.AsyncClient(transport=httpx.MockTransport(answer)) as http:
        with pytest.raises(ForgeUnreachable, match=r"cannot reach https://git\.example\.org\S*: ConnectError"):
            await detect_forge(parse_host("git.example.org", {}), http)


def test_http_is_not_suggested_for_a_url_that_uses_it() -> None:
    hints = [ForgeUnreachable(f"{scheme}://git.example.org", OSError()).hint for scheme in ("https", "http")]
    assert ["use http://" in hint for hint in hints] == [True, False]
