"""Keeps two copies of the files of runs: `repairer` decides, `exchange` talks to members, and `local_files` stores."""
