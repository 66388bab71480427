"""A job's private network, and the firewall of the strict sandbox."""
