"""Support for the peers, stored data and configuration of earlier releases. All of it is pure.

`aliases/` has their Python names.
"""
