"""Recognizes files of credentials by their names, and private keys and the logins of indexes by their content."""

import os
import re
import stat
from typing import Final

KEY_SEARCH_BYTES: Final = 16 * 1024
"""A key can follow a chain of certificates in its file."""
_DOTENV: Final = re.compile(r"\.(env|envrc|flaskenv)([^a-z].*)?|.+\.env", re.DOTALL)
_EXAMPLE: Final = re.compile(r"(.*[._-])?(example|sample|template|tmpl|tpl|dist)(\.env)?")
_USUAL_NAME: Final = re.compile(
    r"[._]netrc|\.(npmrc|pypirc|pgpass|git-credentials|s3cfg|vault-token)|credentials\.json|client_secret.*\.json"
    r"|secrets\.toml|\.dev\.vars|id_(rsa|dsa|ecdsa|ed25519)(_sk)?|.+\.(p12|pfx|jks)"
)
_USUAL_PLACE: Final = re.compile(r"(^|/)\.((aws|ssh|gnupg|kube)/|docker/config\.json$)")
_PRIVATE_KEY: Final = re.compile(
    rb"-----BEGIN [A-Z0-9 ]*PRIVATE KEY( BLOCK)?-----(\r?\n|\\[rn])(\s|\\[rn])*[A-Za-z0-9]"
)
"""In JSON, the line ends are escaped. A program that only mentions the header has no key after it."""
_OTHER_PRIVATE_KEY: Final = re.compile(rb"(#.*\n)*(PuTTY-User-Key-File-|AGE-SECRET-KEY-1)")
_DER_SEQUENCE: Final = rb"\x30(?:[\x00-\x80]|\x81.|\x82..|\x83...)"
_DER_PRIVATE_KEY: Final = re.compile(
    rb"%b(?:\x02\x01(?:\x00[\x02\x30]|\x01[\x04\x30]|\x03\x30)|%b\x06.\x2a\x86\x48\x86\xf7\x0d\x01[\x05\x0c])"
    % (_DER_SEQUENCE, _DER_SEQUENCE),
    re.DOTALL,
)
"""PKCS #1, #8 and #12 and SEC 1 begin with a version, and an encrypted key with a password-based algorithm."""
UV_SETTINGS: Final = "uv.toml"
_INSTALLER_SETTINGS: Final = tuple(f"/{name}" for name in (UV_SETTINGS, "pip.conf", "pip.ini", ".condarc"))


def has_credentials_name(name: str) -> bool:
    """`name` is a file's path in its tree."""
    name = name.lower()
    last_part = name.rpartition("/")[2]
    if _DOTENV.fullmatch(last_part) and not _EXAMPLE.fullmatch(last_part):
        return True
    return bool(_USUAL_NAME.fullmatch(last_part) or _USUAL_PLACE.search(name))


def has_credentials(path: str, *, is_known_file: bool = False) -> bool:
    """Follow no link. A file that cannot be read cannot be sent either.

    `is_known_file` says that the caller has already found a regular file there, and no link.
    """
    try:
        if not is_known_file and not stat.S_ISREG(os.lstat(path).st_mode):
            return False
        descriptor = os.open(path, os.O_RDONLY)  # a file object would double the cost
        try:
            start = os.read(descriptor, KEY_SEARCH_BYTES)
        finally:
            os.close(descriptor)
    except (FileNotFoundError, NotADirectoryError, PermissionError):
        return False
    if path.endswith(_INSTALLER_SETTINGS) and _has_index_login(start.decode(errors="replace")):
        return True
    return bool(_PRIVATE_KEY.search(start) or _OTHER_PRIVATE_KEY.match(start) or _DER_PRIVATE_KEY.match(start))


def _has_index_login(settings: str) -> bool:
    from coterie.formats.index_tokens import IndexTokens  # slow to import, and every checkout imports this module
    from coterie.formats.package_sources import has_login

    return has_login(settings) or bool(IndexTokens([settings]))
