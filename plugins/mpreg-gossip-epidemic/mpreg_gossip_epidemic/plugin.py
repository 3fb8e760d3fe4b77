"""Entry point: the specs of the four peer selections. They share one protocol and may be mixed in a pool."""

from collections.abc import Sequence

from mpreg_core import GossipContext, GossipSpec, GossipStrategy, hookimpl
from mpreg_gossip_epidemic.messages import MESSAGES, PROTOCOL, WIRE, EpidemicMessage
from mpreg_gossip_epidemic.options import EpidemicOptions

EpidemicSpec = GossipSpec[EpidemicOptions, EpidemicMessage]


def _spec(name: str, summary: str) -> EpidemicSpec:
    def create(context: GossipContext, options: EpidemicOptions) -> GossipStrategy[EpidemicMessage]:
        from mpreg_gossip_epidemic.machine import EpidemicMachine  # imported by the nodes that run it
        from mpreg_gossip_epidemic.selection import SELECTIONS

        return EpidemicMachine(context, options, SELECTIONS[name])

    return GossipSpec(
        name=name,
        summary=summary,
        options=EpidemicOptions,
        messages=MESSAGES,
        create=create,
        protocol=PROTOCOL,
        wire=(WIRE, WIRE),
    )


SPECS: tuple[EpidemicSpec, ...] = (
    _spec("random", "Gossips to random members: for pools in one location."),
    _spec("proximity", "Gossips mostly to near members, by round trip or distance, and sometimes to far ones."),
    _spec(
        "topology_aware",
        "Gossips within the region, and sends an item to each other region once or twice.",
    ),
    _spec(
        "hybrid",
        "Gossips to near members first, and limits traffic between regions.",
    ),
)


@hookimpl
def mpreg_gossip_strategies() -> Sequence[EpidemicSpec]:
    """Provide `random`, `proximity`, `topology_aware` and `hybrid`."""
    return SPECS
