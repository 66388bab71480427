"""Signature verification for bulk syncs in a separate process, so that it does not block the peer's loop."""
