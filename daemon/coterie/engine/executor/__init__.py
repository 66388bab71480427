"""Runs executions. Each decision of `machine` and `admission` is committed to the journal before it takes effect.

This package makes no scheduling decisions itself.
"""
