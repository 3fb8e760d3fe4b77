"""Frames of the routing plane: how they lie in a stream, what is in them, and how requests end."""
