"""Answers GitHub's routes under `/actions` from the coterie's own workflows, runs, artifacts and caches.

Source: docs.github.com/rest/actions. The answers have the fields that `gh` and the common actions read.
"""
