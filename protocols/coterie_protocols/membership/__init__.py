"""Membership, roles and invitations. This package is independent of network connections."""
