"""Deprecated names of the messages of `plumtree`. `mpreg_core.deprecation` explains the table."""

ALIASES = {
    "mpreg_gossip_plumtree.messages:Differs": "mpreg_gossip_plumtree.messages:DigestMismatch",
    "mpreg_gossip_plumtree.messages:Link": "mpreg_gossip_plumtree.messages:Neighbor",
    "mpreg_gossip_plumtree.messages:Linked": "mpreg_gossip_plumtree.messages:NeighborResponse",
    "mpreg_gossip_plumtree.messages:Unlink": "mpreg_gossip_plumtree.messages:Disconnect",
}
