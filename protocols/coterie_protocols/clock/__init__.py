"""The signed history: events, their ops, and their causal order. The `scheduling` package interprets the ops."""
