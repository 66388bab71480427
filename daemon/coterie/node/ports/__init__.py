"""The interfaces between the peer and its environment. Real and in-memory adapters pass the same tests.

The types in their signatures are imported only for type checking, so importing this package is cheap.
"""
