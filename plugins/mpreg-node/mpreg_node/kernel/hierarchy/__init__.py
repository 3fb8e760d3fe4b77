"""A node's place in the tree: its parent hub, the join protocol, and the hubs that it knows."""
