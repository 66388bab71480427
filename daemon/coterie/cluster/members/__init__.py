"""Membership administration: invitations, removals, role changes, and the secrets that removed members could read."""
