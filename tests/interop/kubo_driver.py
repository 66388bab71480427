"""The Kubo node process, `python kubo_driver.py LIBRARY REPO`, controlled through JSON lines (see kubo.py).

A request is `{"id": 1, "do": "connect", "with": ["/ip4/..."]}`, and its response is `{"id": 1, "result": ...}` or
`{"id": 1, "error": "..."}`. Each request runs in its own thread so that a long download does not block others. End of
input closes the node.
"""

import ctypes
import json
import os
import sys
import threading
import time
from base64 import standard_b64decode
from pathlib import Path
from typing import Any, Final

POLL_S: Final = 0.02
CLOSE_S_MAX: Final = 5.0
TEXTS: Final = (
    "AddFile",
    "FindPeer",
    "GetNodeID",
    "GetNodeMultiAddrs",
    "ListPeersIDs",
    "PubSubNextMessage",
    "PubSubPeers",
)


class Node:
    """An in-process Kubo node. Each public method implements one request."""

    def __init__(self, library: str, repo: Path) -> None:
        self._kubo = ctypes.CDLL(library)
        self._repo = str(repo).encode()
        for name in TEXTS:
            getattr(self._kubo, name).restype = ctypes.c_char_p
        self._kubo.PubSubSubscribe.restype = ctypes.c_longlong
        self._kubo.PubSubNextMessage.argtypes = [ctypes.c_longlong]

    def _text(self, function: str, *arguments: object) -> str:
        reply: bytes | None = getattr(self._kubo, function)(self._repo, *arguments)
        if not reply:
            raise OSError(f"{function} failed; see kubo.log")
        return reply.decode()

    def _check(self, function: str, *arguments: object, failed_below: int = 0) -> int:
        result = int(getattr(self._kubo, function)(self._repo, *arguments))
        if result < failed_below:
            raise OSError(f"{function} failed with {result}; see kubo.log")
        return result

    def create(self) -> None:
        """Create the repository with a new key and Kubo's default configuration."""
        self._check("CreateRepo")

    def start(self) -> dict[str, Any]:
        """Start the node and return its peer ID and addresses."""
        self._check("RunNode", failed_below=1)
        return {"peer": self._text("GetNodeID"), "addresses": json.loads(self._text("GetNodeMultiAddrs"))}

    def connect(self, address: str) -> None:
        self._check("ConnectToPeer", address.encode())

    def peers(self) -> Any:
        return json.loads(self._text("ListPeersIDs"))

    def find(self, peer: str, timeout_s: int) -> Any:
        """Look up a peer's addresses in the DHT."""
        return json.loads(self._text("FindPeer", peer.encode(), timeout_s))

    def add(self, path: str, only_hash: bool) -> str:
        return self._text("AddFile", path.encode(), ctypes.c_bool(only_hash))

    def download(self, cid: str, path: str) -> None:
        self._check("Download", cid.encode(), path.encode())

    def subscribe(self, topic: str) -> int:
        return self._check("PubSubSubscribe", topic.encode())

    def topic_peers(self, topic: str) -> Any:
        return json.loads(self._text("PubSubPeers", topic.encode()))

    def publish(self, topic: str, data: str) -> None:
        message = standard_b64decode(data)
        self._check("PubSubPublish", topic.encode(), message, len(message))

    def next(self, subscription: int, timeout_s: float) -> Any:
        """Return the next message, or None on timeout. Polls, because the library has no blocking call."""
        deadline = time.monotonic() + timeout_s
        while not (reply := self._kubo.PubSubNextMessage(subscription)):
            if time.monotonic() > deadline:
                return None
            time.sleep(POLL_S)
        return json.loads(reply)

    def listen(self, protocol: str, target: str) -> None:
        self._check("P2PListen", protocol.encode(), target.encode())

    def forward(self, protocol: str, listen: str, peer: str) -> None:
        self._check("P2PForward", protocol.encode(), listen.encode(), peer.encode())

    def close(self) -> None:
        self._kubo.CleanupNode(self._repo)


def handle_request(node: Node, request: dict[str, Any], out: int) -> None:
    """Execute one request and write the response in a single write, so that threads do not interleave lines."""
    reply: dict[str, Any] = {"id": request["id"]}
    try:
        reply["result"] = getattr(node, request["do"])(*request["with"])
    except (OSError, ValueError) as error:
        reply["error"] = str(error)
    os.write(out, json.dumps(reply).encode() + b"\n")


def main() -> None:
    """Serve requests until the end of input."""
    library, repo = sys.argv[1], Path(sys.argv[2])
    out = os.dup(1)
    os.dup2(2, 1)  # The library prints to stdout.
    os.chdir(repo)  # The library writes its log to the working directory.
    node = Node(library, repo)
    for line in sys.stdin:
        threading.Thread(target=handle_request, args=(node, json.loads(line), out), daemon=True).start()
    closing = threading.Thread(target=node.close, daemon=True)
    closing.start()
    closing.join(CLOSE_S_MAX)
    os._exit(0)  # Go's threads would keep the interpreter from exiting.


if __name__ == "__main__":
    main()
