"""The connection stack from the socket to the muxer, with limits on the CPU time that each connection may use."""
