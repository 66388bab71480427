"""Lets simulated machines share the results of pure functions, which each of them calls with the same bytes."""

from collections.abc import Generator
from contextlib import ExitStack, contextmanager
from functools import lru_cache
from typing import Final
from unittest.mock import patch

from coterie_protocols.clock import genesis_and_join
from coterie_protocols.consensus import certificates
from coterie_protocols.replica import event_log, message_dispatch
from coterie_protocols.sync import peer_exchange

RESULTS_MAX: Final = 8192
_PURE_FUNCTIONS: Final = (
    (certificates, "verify_untrusted"),
    (event_log, "decode_event_untrusted"),
    (genesis_and_join, "verify_untrusted"),
    (message_dispatch, "decode_announcement_untrusted"),
    (peer_exchange, "decode_peer_record_untrusted"),
)


@contextmanager
def cache_decoding() -> Generator[None]:
    """Decode and verify each message once for all recipients. Errors are not cached, so every recipient raises them."""
    with ExitStack() as stack:
        for module, name in _PURE_FUNCTIONS:
            stack.enter_context(patch.object(module, name, lru_cache(RESULTS_MAX)(getattr(module, name))))
        yield
