"""Processes step output: workflow commands, annotations, problem matchers, secret masking, logs and step records."""
