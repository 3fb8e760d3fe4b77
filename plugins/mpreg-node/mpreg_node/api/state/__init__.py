"""Replicated keys as programs see them: reads, writes and watches."""
