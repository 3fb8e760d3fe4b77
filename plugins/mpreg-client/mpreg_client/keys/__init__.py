"""The replicated key-value store: reads, ordered writes and watches."""
