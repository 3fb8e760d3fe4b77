"""Features: everything that a node does beside membership, as pure state machines. Each folder has one subject.

`node_core` builds and wires them, so read it first. `spec` defines what a plugin's feature gets. `backup`, `locks`,
`operations` and `swap` are such features: `builtin/` registers them, and has their async APIs.
"""
