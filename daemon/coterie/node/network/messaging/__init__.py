"""Messaging between peers: frames, broadcast announcements and streamed responses. Payloads are not interpreted."""
