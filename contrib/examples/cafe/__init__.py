"""A small system of five programs. README.md says how to run it."""
