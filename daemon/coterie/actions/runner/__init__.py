"""Runs the jobs of GitHub Actions workflows on this machine.

This package does not depend on the peer or the network. It reaches them only through `coterie.node.ports`.
"""
