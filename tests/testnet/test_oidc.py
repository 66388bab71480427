"""Jobs that log in to a real Vault from a machine that has no signing key."""

import json
from pathlib import Path

import pytest

from coterie.features.prediction.doctor import check_workflows
from coterie.settings.settings import Settings
from support.container_engine import IMAGE, require_container_engine
from support.git_repository import WorkTree
from support.oidc_harness import ISSUER
from support.real_daemon import until
from support.vault import serve_vault
from testnet.test_job_tokens import DEADLINE_S, FILE, add_repository, list_runs, push_and_succeed, start_pair

pytestmark = pytest.mark.daemons

HEAD = "on: push\npermissions: {id-token: write}\njobs:\n"
AUTHORIZATION = '"Authorization: bearer $ACTIONS_ID_TOKEN_REQUEST_TOKEN"'
LOGIN = f"""
  deploy:
    runs-on: ubuntu-latest
    environment: production
    steps:
      - run: |
          jwt=$(curl -fsS -H {AUTHORIZATION} "$ACTIONS_ID_TOKEN_REQUEST_URL&audience=vault" | cut -d '"' -f 4)
          echo "tokens: $jwt $ACTIONS_ID_TOKEN_REQUEST_TOKEN"
          login() {{ curl -sS VAULT/v1/auth/jwt/login -d '{{"role": "'$1'", "jwt": "'$jwt'"}}'; }}
          login production | grep -q client_token
          login staging | grep 'invalid subject'
          curl -sS "$ACTIONS_ID_TOKEN_REQUEST_URL" | grep 'as a bearer token'
  other:
    runs-on: ubuntu-latest
    permissions: {{}}
    steps: [{{run: 'test -z "$ACTIONS_ID_TOKEN_REQUEST_URL"'}}]
"""
WITHOUT_TOKEN = """  a: {runs-on: ubuntu-latest, steps: [{run: 'test -z "$ACTIONS_ID_TOKEN_REQUEST_URL"'}]}"""


def create_repository(directory: Path) -> WorkTree:
    work = WorkTree.create(directory / "work")
    work.commit({"README": ""})
    work.git("clone", "--quiet", "--bare", ".", str(directory / "app.git"))
    work.git("remote", "add", "origin", str(directory / "app.git"))
    return work


@pytest.mark.needs_tool("vault")
def test_a_job_logs_in_to_vault_without_a_key_on_its_machine(tmp_path):
    work, exported = create_repository(tmp_path), tmp_path / "public"
    with serve_vault(tmp_path / "vault") as vault, start_pair(tmp_path, {"slots": 0}, {}) as (one, two):

        def push_and_read_log(jobs: str) -> str:
            push_and_succeed(one, work, {FILE: HEAD + jobs})
            return one.run_command("logs", list_runs(one)[0]).stdout

        add_repository(one, tmp_path / "app.git")
        assert "coterie oidc --enable" in push_and_read_log(WITHOUT_TOKEN)
        two.run_command("oidc", "--enable", "--issuer", ISSUER).assert_error(4, "admin")
        enabled = one.run_command("oidc", "--enable", "--issuer", ISSUER, "--export", exported, "--json")
        [subject] = json.loads(enabled.stdout)["subjects"].values()
        vault.trust(exported)
        for name in ("production", "staging"):
            vault.add_role(name, f"{subject}:environment:{name}", {"name": name})
        assert "retired" in one.run_command("oidc", "--rotate").stdout  # Vault already has the next key

        log = push_and_read_log(LOGIN.replace("VAULT", vault.url))
        assert "tokens: *** ***" in log
        assert f"Issued an OpenID Connect token for {subject}:environment:production" in log
        assert not list(two.data_dir.glob("oidc*"))

        (file := tmp_path / "submitted.yml").write_text(HEAD + WITHOUT_TOKEN)
        run = two.submit(file)
        assert two.wait_until_finished(run, DEADLINE_S)["status"] == "success"
        assert "gets no OpenID Connect token" in two.run_command("logs", run).stdout

        one.client.post("/v1/members/roles", {"member": "two", "roles": ["admin", "submit"]})
        two.wait_for_run(run, lambda _: "admin" in two.client.status()["roles"])
        two.client.post("/v1/oidc/enable")
        one.wait_for_run(run, lambda _: any(key["signer"] == "two" for key in one.client.get("/v1/oidc")["keys"]))
        assert "verifiers accept its keys" in one.run_command("peer", "remove", "two", "--yes").stderr
        assert {key["signer"] for key in one.client.get("/v1/oidc")["keys"]} == {"one"}


@pytest.mark.nightly
def test_commands_report_a_missing_and_a_former_signer(tmp_path, monkeypatch):
    create_repository(tmp_path).commit({FILE: HEAD + WITHOUT_TOKEN})
    monkeypatch.chdir(tmp_path / "work")
    with start_pair(tmp_path, {"slots": 0}, {}) as (one, two):

        def doctor_asks_for_a_signer() -> bool:
            return "coterie oidc" in repr(list(check_workflows(Settings(container_engine="none"), one.client)))

        add_repository(one, tmp_path / "app.git")
        assert doctor_asks_for_a_signer()
        assert "verifiers" not in one.run_command("peer", "role", "two", "admin", "submit").stderr
        until(two.client.status, lambda status: "admin" in status["roles"], DEADLINE_S)
        two.client.post("/v1/oidc/enable", {"issuer": ISSUER})
        until(lambda: one.client.get("/v1/oidc"), lambda document: document["keys"], DEADLINE_S)
        assert not doctor_asks_for_a_signer()
        assert "verifiers accept its keys" in one.run_command("peer", "role", "two", "submit").stderr
        assert doctor_asks_for_a_signer()
        until(two.client.status, lambda status: "admin" not in status["roles"], DEADLINE_S)
        one.client.post("/v1/members/roles", {"member": "two", "roles": ["admin", "submit"]})
        until(two.client.status, lambda status: "admin" in status["roles"], DEADLINE_S)
        assert "verifiers accept its keys" in two.run_command("leave", "--yes").stderr


@pytest.mark.nightly
def test_job_containers_and_container_actions_get_tokens(tmp_path, monkeypatch):
    monkeypatch.setenv("COTERIE_CONTAINER_ENGINE", Path(require_container_engine().program).name)
    work = create_repository(tmp_path)
    script = f'wget -qO- --header {AUTHORIZATION} "$ACTIONS_ID_TOKEN_REQUEST_URL" | grep value'
    jobs = f"""
  job: {{runs-on: ubuntu-latest, container: {IMAGE}, steps: [{{run: '{script}'}}]}}
  action:
    runs-on: ubuntu-latest
    steps: [{{uses: actions/checkout@v4}}, {{uses: 'docker://{IMAGE}', with: {{args: sh get.sh}}}}]
"""
    with start_pair(tmp_path, {"slots": 0}, {"isolation": "auto"}) as (one, _):
        add_repository(one, tmp_path / "app.git")
        one.client.post("/v1/oidc/enable", {"issuer": ISSUER})
        push_and_succeed(one, work, {FILE: HEAD + jobs, "get.sh": script})
