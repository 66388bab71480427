"""Looks after repositories on GitHub, Gitea and Forgejo, for all members: their tagged workflows run in the coterie.

Nothing here runs that the owner of this machine has not allowed; a tag alone is no more than a wish.
"""
