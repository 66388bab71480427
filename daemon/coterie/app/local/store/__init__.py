"""Stores the runs of `coterie workflow run`, which need no daemon.

`directories` creates, lists, finds and prunes run directories. Most commands import it, so keep its imports light.
`run_file` reads and writes `run.jsonl`, and `views` presents a stored run as the documents that the daemon serves.
"""
