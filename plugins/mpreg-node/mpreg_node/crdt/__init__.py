"""Keys that many replicas write at once, and that come out the same at each of them.

`store.py` is one replica. `version.py` has what it holds of a key: a state of one of the policies. `value.py` says what
all policies have in common, and `clock.py` stamps the writes. Nothing here knows a node, a network or a disk.
"""
