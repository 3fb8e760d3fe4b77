"""A program's values and their types: what is sent is what arrives."""
