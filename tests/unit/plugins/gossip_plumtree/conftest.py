"""A pool of plumtree machines, and what their links look like from outside."""

import pytest
from gossip_pool import Pool


class Grove(Pool):
    def __init__(self, nodes, seed=1, loss=0.0, **options):
        super().__init__("plumtree", nodes, seed=seed, loss=loss, **options)

    def links(self):
        """Both directions of every link: (from, to)."""
        return {(name, peer) for name, node in self.nodes.items() for peer in node.machine._view.linked}

    def component(self):
        """The members that can be reached from `n0` over links."""
        links, reached, rest = self.links(), {"n0"}, ["n0"]
        while rest:
            at = rest.pop()
            found = {peer for node, peer in links if node == at} - reached
            reached |= found
            rest += sorted(found)
        return reached

    def total(self, name):
        return sum(getattr(node.machine.snapshot(), name) for node in self.nodes.values())


@pytest.fixture
def grove():
    return Grove
