"""The dashboard's static files, which ship with the package and are served from memory."""

import gzip
import hashlib
from collections.abc import Mapping
from pathlib import Path, PurePosixPath
from typing import Final, NamedTuple

STATIC_DIR: Final = Path(__file__).parent / "files"
INDEX: Final = "index.html"
ASSETS_PATH: Final = "/assets/"
DIGEST_CHARS: Final = 16
DIGEST_PLACEHOLDER: Final = b"/assets/HASH/"
"""Asset URL prefix in `index.html`. HASH is replaced by a content digest so that browsers can cache assets."""
MEDIA_TYPES: Final = {
    ".css": "text/css; charset=utf-8",
    ".html": "text/html; charset=utf-8",
    ".js": "text/javascript; charset=utf-8",
    ".svg": "image/svg+xml",
}


class StaticFile(NamedTuple):
    """A static file, ready to send."""

    media_type: str
    data: bytes
    compressed: bytes
    """The gzip-compressed content."""


class StaticFiles:
    """All static files, indexed by URL path.

    With `remote_root`, they are for the server of run links and sign-in, whose URL has that path.
    """

    def __init__(self, directory: Path = STATIC_DIR, remote_root: str | None = None) -> None:
        paths = {
            path.relative_to(directory).as_posix(): path for path in sorted(directory.rglob("*")) if _is_servable(path)
        }
        contents = {name: path.read_bytes() for name, path in paths.items()}
        digest = _compute_digest(contents)
        assets_url = f"{remote_root or ''}{ASSETS_PATH}{digest}/"
        index = contents.pop(INDEX, b"").replace(DIGEST_PLACEHOLDER, assets_url.encode())
        if remote_root is not None:
            index = index.replace(b'content="local"', b'content="remote"')
        self.index = _build_static_file(INDEX, index)
        self._assets = {
            f"{ASSETS_PATH}{digest}/{name}": _build_static_file(name, data) for name, data in contents.items()
        }

    def get_asset(self, path: str) -> StaticFile | None:
        return self._assets.get(path)

    def get_transfer_size(self) -> int:
        """Return the total compressed size in bytes."""
        return sum(len(file.compressed) for file in (self.index, *self._assets.values()))


def _is_servable(path: Path) -> bool:
    return path.suffix in MEDIA_TYPES and path.is_file()


def _compute_digest(contents: Mapping[str, bytes]) -> str:
    hasher = hashlib.sha256()
    for name, data in contents.items():
        hasher.update(f"{name}\0{len(data)}\0".encode() + data)
    return hasher.hexdigest()[:DIGEST_CHARS]


def _build_static_file(name: str, data: bytes) -> StaticFile:
    return StaticFile(MEDIA_TYPES[PurePosixPath(name).suffix], data, gzip.compress(data, mtime=0))
