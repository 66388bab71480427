"""The testnet's state file, which lets later commands find, list and stop it."""

import json
import os
import shutil
import tempfile
from dataclasses import asdict, dataclass, replace
from pathlib import Path

from coterie.sandbox.untrusted_files import remove_tree
from coterie.system.disk import translate_disk_errors
from coterie.system.locations import SOCKET_NAME, SOCKET_PATH_BYTES_MAX, get_user_data_dir
from coterie_protocols.errors import NotFound, UserError

STATE_FILE = "testnet.json"
CONFIG_FILE = "coterie.yaml"
SCHEMA = "coterie.testnet-state/1"
PEERS_MAX = 64
_IGNORE_FILE = ".gitignore"
_IGNORED = f"/{_IGNORE_FILE}\n/{CONFIG_FILE}\n/{STATE_FILE}\n"


@dataclass(frozen=True, slots=True)
class PeerState:
    """A testnet daemon. `started` is the process start time in Unix seconds, used to detect pid reuse."""

    name: str
    dir: str
    socket: str
    peer: str = ""
    pid: int = 0
    started: float = 0.0

    @property
    def log(self) -> Path:
        """The standard output and error of the daemon."""
        return Path(self.dir) / "daemon.log"


@dataclass(frozen=True, slots=True)
class TestnetState:
    """A testnet.

    `own_dir` is true if the testnet created `dir` and may delete it. `socket_dir` holds the sockets if paths under
    `dir` would be too long.
    """

    dir: Path
    own_dir: bool
    socket_dir: str
    peers: tuple[PeerState, ...]

    def with_peer(self, peer: PeerState) -> "TestnetState":
        """Save and return a copy of the state with `peer` updated."""
        peers = tuple(peer if existing.name == peer.name else existing for existing in self.peers)
        changed = replace(self, peers=peers)
        changed.save()
        return changed

    def save(self) -> None:
        """Write the state file atomically."""
        document = {
            "schema": SCHEMA,
            "own_dir": self.own_dir,
            "socket_dir": self.socket_dir,
            "peers": [asdict(peer) for peer in self.peers],
        }
        temporary = self.dir / f"{STATE_FILE}.new"
        temporary.write_text(json.dumps(document, indent=1) + "\n")
        temporary.replace(self.dir / STATE_FILE)

    def remove(self) -> None:
        """Delete the files that the testnet created. The directory is kept if it contains other files."""
        for peer in self.peers:
            with translate_disk_errors(Path(peer.dir)):
                remove_tree(Path(peer.dir))  # a killed daemon leaves the files of its jobs
        if self.socket_dir:
            shutil.rmtree(self.socket_dir, ignore_errors=True)
        for name in (CONFIG_FILE, STATE_FILE):
            (self.dir / name).unlink(missing_ok=True)
        if self.own_dir:
            (self.dir / _IGNORE_FILE).unlink(missing_ok=True)
        if self.own_dir and not any(self.dir.iterdir()):
            self.dir.rmdir()


def get_default_dir() -> Path:
    return get_user_data_dir().with_name("coterie-testnet")


def create_state(directory: Path, peers: int) -> TestnetState:
    """Create and save the state of a new testnet. Raise UserError if one exists or the directory is not writable."""
    directory = directory.absolute()
    try:
        own_dir = not directory.exists()
        directory.mkdir(parents=True, exist_ok=True, mode=0o700)
        # Exclusive creation makes this file a lock against concurrent starts.
        os.close(os.open(directory / STATE_FILE, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600))
        if own_dir:  # in a project, its files would turn every run into a trial run
            (directory / _IGNORE_FILE).write_text(_IGNORED)
    except FileExistsError:
        raise UserError(
            f"a testnet already exists in {directory}",
            f"stop it with `coterie testnet down --dir {directory}`, or choose another --dir",
        ) from None
    except OSError as error:
        raise UserError(f"{directory}: {error.strerror}", "choose another directory with --dir") from None
    names = [f"peer-{number}" for number in range(1, peers + 1)]
    longest = directory / names[-1] / SOCKET_NAME
    is_too_long = len(os.fsencode(longest)) > SOCKET_PATH_BYTES_MAX
    socket_dir = tempfile.mkdtemp(prefix="coterie-") if is_too_long else ""
    layout = tuple(
        PeerState(
            name,
            str(directory / name),
            f"{socket_dir}/{name}.sock" if is_too_long else str(directory / name / SOCKET_NAME),
        )
        for name in names
    )
    state = TestnetState(directory, own_dir, socket_dir, layout)
    state.save()
    return state


def load_state(directory: Path) -> TestnetState:
    """Load a testnet's state. Raise NotFound if there is none, and UserError if the file is corrupt."""
    directory = directory.absolute()
    try:
        text = (directory / STATE_FILE).read_text()
    except FileNotFoundError:
        raise NotFound(f"no testnet in {directory}", "start one: coterie testnet up --peers 3") from None
    try:
        document = json.loads(text)
        peers = tuple(PeerState(**peer) for peer in document["peers"])
        return TestnetState(directory, document["own_dir"], document["socket_dir"], peers)
    except (ValueError, KeyError, TypeError):
        raise UserError(
            f"{directory / STATE_FILE} is corrupt or still being written", f"inspect it, then remove {directory}"
        ) from None
