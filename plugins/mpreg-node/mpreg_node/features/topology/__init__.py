"""A node's view of the federation beyond its pools: hub summaries, the routers' views, and network coordinates."""
