"""Transfers blobs between members, within the disk quota of each.

A blob comes from the nearest member that has it (`link_speeds.py`). Members that need the same blob of 1 MiB or more
share one download if they are at least twice as near to each other as to any holder (`nearby_downloaders.py`,
`nearby_copy.py`). "Twice as near" means twice as fast, or as fast with half the round-trip time. A download moves to
a holder that sends a sample at twice the current speed (`faster_holder.py`).

An interrupted download resumes from any holder (`blob_download.py`). If none is connected once its retries have ended,
a cache counts as a miss, whereas a job waits a little longer for an artifact. "Blob replication" in SPEC.md says which
members store copies.
"""
