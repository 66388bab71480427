"""Downloads release indexes and archives over HTTP, with the job's proxy and certificate settings."""

import base64
import hashlib
import json
import tempfile
from collections.abc import Iterator
from http.client import HTTPException
from pathlib import Path
from typing import Any, Final
from urllib.error import HTTPError
from urllib.parse import unquote, urlsplit
from urllib.request import Request, urlopen

from coterie.actions.runner.job_helpers.setup.programs import run_checked
from coterie_protocols.errors import UserError

IDLE_S_MAX: Final = 15.0
INDEX_BYTES_MAX: Final = 64 * 1024**2
ARCHIVE_BYTES_MAX: Final = 2 * 1024**3
_CHUNK_BYTES: Final = 1024**2


def fetch_text(url: str, authorization: str = "", accept: str = "*/*") -> str:
    """Return the content of a URL. Raise UserError on failure."""
    return b"".join(_iter_chunks(url, authorization, INDEX_BYTES_MAX, accept)).decode("utf-8-sig", "replace")


def fetch_json(url: str, authorization: str = "", accept: str = "*/*") -> Any:
    """Return the JSON document at a URL. Raise UserError on failure."""
    try:
        return json.loads(fetch_text(url, authorization, accept))
    except ValueError:
        raise UserError(f"{_remove_user_info(url)} did not return JSON") from None


def download_archive(url: str, checksum: str, directory: Path, authorization: str = "", kind: str = "sha256") -> None:
    """Extract the top-level directory of a tar archive into `directory`. Raise UserError on failure.

    The checksum, whose algorithm is `kind`, is verified unless it is empty.
    """
    digest = hashlib.new(kind)
    with tempfile.NamedTemporaryFile(dir=directory.parent) as archive:
        for chunk in _iter_chunks(url, authorization, ARCHIVE_BYTES_MAX):
            digest.update(chunk)
            archive.write(chunk)
        archive.flush()
        if checksum and digest.hexdigest() != checksum.lower():
            raise UserError(f"{_remove_user_info(url)} does not match its published checksum")
        extract_archive(archive.name, directory)


def extract_archive(archive: str, directory: Path) -> None:
    """Extract the top-level directory of a tar archive into `directory`. Raise UserError on failure."""
    run_checked("tar", "--extract", "--no-same-owner", "--strip-components=1", "-f", archive, "-C", str(directory))


def _iter_chunks(url: str, authorization: str, bytes_max: int, accept: str = "*/*") -> Iterator[bytes]:
    public_url, size = _remove_user_info(url), 0
    try:
        request = Request(public_url, headers={"User-Agent": "coterie", "Accept": accept})
        if user_info := urlsplit(url).netloc.rpartition("@")[0]:
            authorization = f"Basic {base64.b64encode(unquote(user_info).encode()).decode()}"
        if authorization:
            request.add_unredirected_header("Authorization", authorization)
        with urlopen(request, timeout=IDLE_S_MAX) as response:
            while chunk := response.read(_CHUNK_BYTES):
                if (size := size + len(chunk)) > bytes_max:
                    raise UserError(f"{public_url} is larger than {bytes_max} bytes")
                yield chunk
    except (OSError, ValueError, HTTPException) as error:
        if isinstance(error, HTTPError):
            error.close()  # it holds the connection
        raise UserError(f"{public_url}: {getattr(error, 'reason', error)}") from None


def _remove_user_info(url: str) -> str:
    scheme, separator, rest = url.partition("://")
    host, slash, path = rest.partition("/")
    return f"{scheme}{separator}{host.rpartition('@')[2]}{slash}{path}"
