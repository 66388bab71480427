"""A real Vault on the loopback interface, which trusts the keys that `coterie oidc` exports."""

import json
import socket
import subprocess
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import httpx

from support.tools import require_tool

_ROOT_TOKEN = "root"


@dataclass
class Vault:
    url: str

    def post(self, path: str, body: Mapping[str, object]) -> None:
        headers = {"X-Vault-Token": _ROOT_TOKEN}
        response = httpx.post(f"{self.url}/v1/{path}", json=body, headers=headers, timeout=60, trust_env=False)
        assert response.is_success, response.text

    def trust(self, exported: Path) -> None:
        self.post("auth/jwt/config", json.loads((exported / "vault.json").read_text()))

    def add_role(self, name: str, subject: str, secret: Mapping[str, str]) -> None:
        """Let tokens with this subject and the audience `vault` read the secret at `secret/data/NAME`."""
        self.post(f"secret/data/{name}", {"data": secret})
        self.post(f"sys/policies/acl/{name}", {"policy": f'path "secret/data/{name}" {{capabilities = ["read"]}}'})
        role = {"role_type": "jwt", "user_claim": "sub", "bound_subject": subject, "bound_audiences": ["vault"]}
        self.post(f"auth/jwt/role/{name}", {**role, "token_policies": [name]})


@contextmanager
def serve_vault(directory: Path) -> Iterator[Vault]:
    directory.mkdir()
    with socket.create_server(("127.0.0.1", 0)) as probe:
        address = f"127.0.0.1:{probe.getsockname()[1]}"
    command = [require_tool("vault"), "server", "-dev", "-dev-no-store-token", "-log-level=error"]
    command += [f"-dev-root-token-id={_ROOT_TOKEN}", f"-dev-listen-address={address}"]
    env = {"HOME": str(directory), "VAULT_CLUSTER_ADDR": "https://127.0.0.1:0"}
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, env=env) as process:
        try:
            output = []
            while "Root Token" not in (line := process.stdout.readline()):
                assert line, "".join(output)
                output.append(line)
            vault = Vault(f"http://{address}")
            vault.post("sys/auth/jwt", {"type": "jwt"})
            yield vault
        finally:
            process.kill()
