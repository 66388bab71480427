"""Decides which peers to dial, where and when, and stores their addresses. Does not discover new peers."""
