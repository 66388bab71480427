"""Answers what people ask first: what runs where, what failed and on which line, why does this wait.

For the page and for agents; the answers are short, however much there is.
"""
