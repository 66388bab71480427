"""Externally defined data formats: protobuf, DAG-PB and UnixFS. Coterie's own messages are defined elsewhere."""
