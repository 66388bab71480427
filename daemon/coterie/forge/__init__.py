"""Speaks with GitHub, Gitea and Forgejo: finds repositories and their workflows, and asks their APIs with manners.

It knows neither the peer nor the settings. What is found here is somebody else's text: nothing in this room runs it.
"""
