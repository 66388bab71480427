"""Text and file formats that several features share: logs, artifacts, sizes and durations."""
