"""Features: everything that a node does beside membership. `node_core` builds and wires them, so read it first.

Large features have a folder: `requests`, `messages`, `registry`, `state`, `clients`, `standby` and `probes`. `locks`,
`backup`, `operations` and `swap` are plugins, which `plugins.block` can switch off. `spec` defines what a plugin's
feature gets.

Small features have a file: `hierarchy` (hub summaries and router views), `failback`, `id_conflicts`,
`registration_handoff` and `vivaldi`.

Several features share `tables` (delta replication), `notices` (gossiped per-node records) and `bounded_cache`.
`legacy_agenda` keeps a name of release 0.1.0.
"""
