"""The figures that the manual prints.

`tables.toml` says what is measured, `figures.json` has the last results, and `pages.py` turns both into Markdown.
"""
