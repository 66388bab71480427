"""Renders plans and runs as text, Graphviz and SVG. All functions are pure: they turn a diagram into a string."""
