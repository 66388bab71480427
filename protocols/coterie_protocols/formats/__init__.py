"""Externally defined data formats, such as protobuf and UnixFS. Coterie's own messages are defined elsewhere."""
