"""The size of blobs that commands can count on without knowing the settings of each machine."""

from typing import Final

DEFAULT_BLOB_BYTES_MAX: Final = 2 * 1024**3
"""The default of the setting `blob_bytes_max`."""
