"""`--apply` and `--branch`: what a try has changed in the source tree comes back. See SPEC.md section 7.15.

The `submission` sends the repository. In the job, a `tracker` gives each try a `clean_tree` with a `job_repository`,
and writes its `change`. After the run, the `delivery` is `applying` each in a `transaction`, or creates `branches`.
What it cannot deliver becomes one of the `patches`.
"""
