"""Tests that a daemon behind a NAT looks up its public IP address over HTTPS."""

import subprocess
import sys
from pathlib import Path

import pytest
import trustme

from coterie.app.init_and_join import init_coterie
from namespaces.lab import Lab, require_lab
from namespaces.mapping_router import INTERNET
from support.real_daemon import DaemonProcess, kill_on_exit, until

SERVICE = """
import ssl, sys
from http.server import BaseHTTPRequestHandler, HTTPServer

class ClientAddressHandler(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(self.client_address[0].encode())

server = HTTPServer(("0.0.0.0", 443), ClientAddressHandler)
context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
context.load_cert_chain(sys.argv[1])
server.socket = context.wrap_socket(server.socket, server_side=True)
print("listening", flush=True)
server.serve_forever()
"""


@pytest.mark.daemons
def test_public_ip_is_discovered(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    require_lab()
    authority = trustme.CA()
    authority.cert_pem.write_to_path(tmp_path / "authority.pem")
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "authority.pem"))
    with Lab() as lab:
        internet, home = lab.switch("internet", INTERNET), lab.switch("home", "192.168.1.0/24")
        router = lab.router("box", outside=internet, inside=home)
        services = [lab.machine(name, internet) for name in ("one", "two")]
        settings = {"ip_services": [f"https://{machine.address}" for machine in services], "ipfs_nodes": []}
        laptop = DaemonProcess(
            tmp_path / "a", "/ip4/0.0.0.0/tcp/0", lab.machine("laptop", home).prefix, settings=settings
        )
        init_coterie(laptop.data_dir, "lab")
        running: list[subprocess.Popen[bytes]] = []
        try:
            for machine in services:
                pem = tmp_path / f"{machine.address}.pem"
                authority.issue_cert(str(machine.address)).private_key_and_cert_chain_pem.write_to_path(pem)
                command = [*machine.prefix, sys.executable, "-c", SERVICE, str(pem)]
                running.append(subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL))
                assert running[-1].stdout is not None
                assert running[-1].stdout.readline() == b"listening\n"
            with kill_on_exit(laptop):
                laptop.start().wait_until_ready()
                network = until(laptop.client.network, lambda status: status["report"]["public_ip"]["ipv4"], 20.0)
                assert network["report"]["public_ip"]["ipv4"] == str(router.address)
        finally:
            for process in running:
                process.kill()
                process.communicate()
