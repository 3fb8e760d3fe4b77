"""Offers of shortcuts to clients: the hubs that a client's requests for a service would reach, and their shares."""

from msgspec import structs

from mpreg_client.shortcuts.flow import LEASE_NS
from mpreg_client.wire.frames import FindShortcut, HubShare, InstanceScope, ShortcutOffer
from mpreg_core.limits import FLOWS_MAX, SHORTCUTS_MAX
from mpreg_core.names import INTERNAL
from mpreg_node.features.clients.session import ClientSession, send_to_client
from mpreg_node.features.requests.lifecycle.frames import Exit, FlowKey, TreePath
from mpreg_node.features.requests.routing.shortcuts import Shortcuts
from mpreg_node.features.shared.bounded_cache import BoundedCache
from mpreg_node.kernel.state import NodeState


class ShortcutOffers:
    """Answers the clients that have steady traffic, and remembers what they report for `mpreg routes`."""

    def __init__(self, state: NodeState, shortcuts: Shortcuts) -> None:
        self._state = state
        self._shortcuts = shortcuts
        self._reports: BoundedCache[tuple[str, str], tuple[str, str, str]] = BoundedCache(FLOWS_MAX)

    def reports(self, service: str) -> dict[str, str]:
        """Return, by client, why its steady requests for a service pass this hub. Empty means that they do not."""
        return {client: why for name, client, why in self._reports.things(self._state.now_ns) if name == service}

    def on_find(self, session: ClientSession, find: FindShortcut) -> None:
        """Send an offer, or the reason why there is none."""
        now_ns, report = self._state.now_ns, (find.service, session.name, find.reason)
        self._reports.keep(now_ns, report[:2], report, now_ns + LEASE_NS)
        if find.is_suspended:
            self._shortcuts.suspend(find.service, f"the client {session.name} has seen an outlier")
        else:
            send_to_client(self._state, session.source, self._offer(find.service))

    def _offer(self, service: str) -> ShortcutOffer:
        state, queries = self._state, self._shortcuts.queries
        if state.settings.tier == "cluster" or service.startswith(INTERNAL):
            return ShortcutOffer(service, reason="only hubs offer shortcuts, and only to services")
        key, path = FlowKey(service), (state.id,)
        split = queries.split(key, path)
        if isinstance(split, str) or not split.onward:
            return ShortcutOffer(service, reason=split if isinstance(split, str) else "this hub serves it")
        exits = [queries.exit(key, path, split.here, TreePath())] if split.here else []
        for flow, share in [(self._shortcuts.resolve(hop), share) for hop, share in split.onward]:
            if flow is None:
                return ShortcutOffer(service, reason=f"{state.id} is at its limit of {FLOWS_MAX} flows")
            if state.now_ns >= flow.until_ns:
                reason = flow.reason if flow.is_resolved and flow.reason else "its route is being resolved"
                return ShortcutOffer(service, reason=reason, is_pending=not flow.is_resolved)
            exits += (structs.replace(it, share=share * it.share) for it in flow.exits)
        if forbidden_by := next((it.tree.forbidden_by for it in exits if it.tree.forbidden_by), ""):
            return ShortcutOffer(service, reason=f"{forbidden_by} has network.shortcuts off")
        if len(exits) > SHORTCUTS_MAX:
            return ShortcutOffer(service, reason=f"more than {SHORTCUTS_MAX} hubs share its requests")
        return ShortcutOffer(
            service,
            tuple(map(_share_of, exits)),
            federation=state.settings.federation,
            has_others=split.has_others or any(it.tree.has_others for it in exits),
            needs_tls=any(it.tree.is_encrypted for it in exits),
        )


def _share_of(exit: Exit) -> HubShare:
    hub, request = exit.hub, exit.request
    scope = InstanceScope(hub.id, request.node is not None, request.served_in, request.zone)
    return HubShare(scope, hub.host, hub.port, exit.region, exit.share, exit.tree.rtt_us)
