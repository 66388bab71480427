"""Tests `uses: https://HOST/OWNER/NAME@REF` against a server with a private certificate authority."""

import ssl
from pathlib import Path

import pytest
import trustme

from coterie.actions.runner.actions.action_sources import ActionSources
from coterie.actions.runner.jobs.runner_settings import RunnerSettings, filter_environment
from daemon.actions.runner.actions.test_action_sources import hub as hub
from daemon.actions.runner.actions.test_action_sources import serve_hub
from support.runner_harness import SHORT_GRACE, RunnerHarness


@pytest.mark.slow
@pytest.mark.parametrize("trust", ["variable", "setting", "none"])
async def test_an_action_is_fetched_over_https_from_a_trusted_server(hub: Path, tmp_path: Path, monkeypatch, trust):
    authority, context = trustme.CA(), ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    authority.issue_cert("127.0.0.1").configure_cert(context)
    authority.cert_pem.write_to_path(bundle := tmp_path / "authority.pem")
    monkeypatch.delenv("GIT_SSL_CAINFO", raising=False)
    monkeypatch.setenv("GIT_CONFIG_GLOBAL", str(tmp_path / "config"))
    sources = ActionSources(url=(tmp_path / "unused").as_uri(), cache=tmp_path / "cache")
    settings = RunnerSettings(env=filter_environment({}), grace=SHORT_GRACE, actions=sources)
    harness = RunnerHarness(tmp_path / "harness", settings)
    async with serve_hub(hub, {"anonymous": 200}, context) as web:
        assert web.url.startswith("https://")
        if trust == "variable":
            monkeypatch.setenv("GIT_SSL_CAINFO", str(bundle))
        elif trust == "setting":
            (tmp_path / "config").write_text(f'[http "{web.url}"]\nsslCAInfo = {bundle}')
        result = await harness.run_steps(f"- uses: {web.url}/me/hello@main\n- uses: {web.url}/me/hello/sub@main")
    if trust == "none":
        assert (result.status, web.requests) == ("failure", [])
        assert "GIT_SSL_CAINFO" in result.reason, result.reason
    else:
        assert (result.status, {"two", "sub-two"} <= set(harness.log.lines)) == ("success", True), harness.log.text
