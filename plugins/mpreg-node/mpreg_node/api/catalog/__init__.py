"""Instances as programs see them: registration, discovery, and the catalog of the whole federation."""
