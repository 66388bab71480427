"""A model on loopback for the real Codex CLI. It answers each prompt with one shell command."""

import json
import shlex
import threading
from collections.abc import Generator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from support.node_packages import install_node_packages

API_KEY = "hidden-value"


class _Handler(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        history = json.loads(self.rfile.read(int(self.headers["Content-Length"])))["input"]
        if self.headers["Authorization"] != f"Bearer {API_KEY}":
            self.send_error(401)
            return
        if history[-1]["type"] == "function_call_output":
            item = {"type": "message", "role": "assistant", "content": [{"type": "output_text", "text": "Done."}]}
        else:
            prompt = history[-1]["content"][0]["text"]
            arguments = {"cmd": self.server.solve(prompt), "login": False, "yield_time_ms": 30_000}
            item = {"type": "function_call", "call_id": "1", "name": "exec_command", "arguments": json.dumps(arguments)}
        events = (
            {"type": "response.output_item.done", "item": item},
            {"type": "response.completed", "response": {"id": "1"}},
        )
        self.send_response(200)
        self.send_header("Content-Type", "text/event-stream")
        self.end_headers()
        self.wfile.write("".join(f"event: {event['type']}\ndata: {json.dumps(event)}\n\n" for event in events).encode())

    def log_message(self, *_) -> None:
        pass


@contextmanager
def serve_codex(directory: Path, solve) -> Generator[Path]:
    """Yield a program `codex` in `directory`, whose model turns each prompt into a shell command with `solve`."""
    program = install_node_packages("@openai/codex@0.177.4") / "node_modules" / ".bin" / "codex"
    with ThreadingHTTPServer(("127.0.0.1", 0), _Handler) as server:
        server.solve = solve
        url = f"http://127.0.0.1:{server.server_port}"
        provider = f'model_providers.mock={{name="mock", base_url="{url}", env_key="CODEX_API_KEY"}}'
        command = shlex.join((str(program), "-c", provider, "-c", "model_provider=mock", "-c", "model=mock"))
        directory.mkdir(parents=True, exist_ok=True)
        # As a proxy, the server refuses whatever else Codex would fetch.
        (directory / "codex").write_text(f'#!/bin/sh\nHTTPS_PROXY={url} exec {command} "$@"\n')
        (directory / "codex").chmod(0o755)
        thread = threading.Thread(target=server.serve_forever)
        thread.start()
        try:
            yield directory / "codex"
        finally:
            server.shutdown()
            thread.join()
