"""A node with TLS in the simulator: the certificate of a connection names the host that sends."""

from typing import ClassVar

from mpreg_core.api.identity import Identity
from mpreg_node.features.node_core import NodeCore


class Certified(NodeCore):
    """Needs `NodeSettings.secured`. `tiers`: the tier in a host's certificate, if it names one."""

    tiers: ClassVar[dict[str, str]] = {}

    def on_frames(self, now_ns, plane, source, frames, lane="stream", identity=None):
        if lane == "stream":
            identity = Identity(f"node {source.host}", "admin", is_node=True, tier=self.tiers.get(source.host, ""))
        return super().on_frames(now_ns, plane, source, frames, lane, identity)
