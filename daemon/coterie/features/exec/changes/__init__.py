"""The formats of `--apply` and `--branch`, with which a try's changes come back. See SPEC.md section 7.15.

`send/repository.py` sends what a `job_repository` is made from. `job/changes/` writes the `change` of each try, and
`receive/changes/` delivers it to the `target`.
"""
