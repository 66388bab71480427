"""Overview queries: which jobs are running where, what failed and on which line, and why jobs are waiting.

The dashboard and agents use these queries. Responses stay small regardless of the size of the coterie.
"""
