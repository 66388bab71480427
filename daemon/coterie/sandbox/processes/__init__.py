"""Process supervision for jobs and engines, so that no process outlives its job or this program.

`fork_server`, `supervisor` and the modules that they import run in separate interpreters, with only the standard
library available.
"""
