"""Gives GitHub's own queue runners: what waits there, and how many runners there should be.

`fleet.py` decides, and does nothing else. Where a runner runs is not known here: see `Machines`
in `ports.py`.
"""
