"""Makes HTTP clients share the TLS context of a standard CA bundle, since loading one takes longer than most tests."""

import os
import ssl
from contextlib import AbstractContextManager
from functools import cache
from typing import Any, Final
from unittest.mock import patch

import certifi

_STANDARD_BUNDLES: Final = (certifi.where(), os.environ.get("SSL_CERT_FILE") or certifi.where())
_create_context: Final = ssl.create_default_context
_create_shared_context: Final = cache(_create_context)


def _get_context(*arguments: Any, **options: Any) -> ssl.SSLContext:
    is_standard = not arguments and any(options == {"cafile": bundle} for bundle in _STANDARD_BUNDLES)
    return (_create_shared_context if is_standard else _create_context)(*arguments, **options)


def share_tls_contexts() -> AbstractContextManager[object]:
    """A test that trusts its own certificate authority still gets a new context."""
    return patch("ssl.create_default_context", _get_context)
