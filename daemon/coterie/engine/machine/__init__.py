"""The state machine of an execution: consumes events and returns actions. No I/O or clock access."""
