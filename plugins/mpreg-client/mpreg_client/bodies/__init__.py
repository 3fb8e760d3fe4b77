"""Bodies that are too large for one request, sent in parts."""
