"""The hub's side of the join protocol: admits a node to a pool with `Welcome`, or rejects it with `Refused`."""

from msgspec import msgpack

from mpreg_core.contracts.members import Member
from mpreg_core.frames.codec import FrameError
from mpreg_core.ids import LOWER_POOL, UPPER_POOL
from mpreg_core.limits import (
    FRAME_BYTES_MAX,
    MEMBERS_PER_POOL_MAX,
    PROTOCOL_VERSION,
    PROTOCOL_VERSION_MIN,
    WELCOME_MEMBERS_MAX,
    WIRE_VERSION,
)
from mpreg_core.names import tier_name
from mpreg_core.units import NS_PER_S
from mpreg_node.kernel.events import MemberIdContested
from mpreg_node.kernel.frames import Hello, NodeHere, Refused, Welcome
from mpreg_node.kernel.hierarchy.known_hubs import KnownHubs
from mpreg_node.kernel.hierarchy.overcommit import ChildLimit
from mpreg_node.kernel.hierarchy.uplink import Uplink
from mpreg_node.kernel.member_table import is_credible, listens_at
from mpreg_node.kernel.pacer import Pacer
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.kernel.state import NodeState
from mpreg_node.wire.hub_summary import protocol_of

PAGE_BYTES_MAX = FRAME_BYTES_MAX * 7 // 8
"""Limit of the member records and items in a `Welcome`. The rest of the frame is for its other fields."""

ASK_OTHERS = ("tier", "full", "draining")
"""Refusal codes that come with a list of other hubs. For any other code, those hubs would refuse the node as well."""


class Admission:
    """Handler of `Hello`. It is idempotent: a member that sends another one is welcomed again."""

    def __init__(self, state: NodeState, uplink: Uplink, book: KnownHubs, pacer: Pacer) -> None:
        self._pacer = pacer
        self._state = state
        self._uplink = uplink
        self._book = book
        self._limit = ChildLimit(state, book.in_pools)

    def on_hello(self, hello: Hello) -> None:
        """Admit the node to the pool that it wants, or send the reason and other hubs to try.

        Raises `FrameError`, after refusing the node, if the certificate is that of another node or tier.
        """
        state, member = self._state, hello.member
        if not is_credible(member) or member.id == state.id:
            state.count("mpreg_frames_dropped_total", plane="membership", reason="bad_hello")
            return
        try:
            state.check_owner(member.id, member)
        except FrameError as error:
            self._refuse(hello, "certificate", error.detail, "correct node.id, node.hub_tier or security.cert_file")
            raise
        if state.phase == "starting" or (hello.has_hub and not self._uplink.is_settled()):
            return  # this node is in no pool yet, or the other is better off where it is; it retries
        stack = state.stack_of(hello.wants)
        refusal = self._refusal(hello, stack)
        if refusal is not None:
            self._refuse(hello, *refusal)
            return
        assert stack is not None
        held = stack.table.member(member.id)
        self._take(stack, member)
        if stack.table.get(member.id) is None and len(stack.table) >= MEMBERS_PER_POOL_MAX:
            reason = f"pool {stack.pool} is full: it has {MEMBERS_PER_POOL_MAX} members, which is the limit"
            self._refuse(hello, "full", reason, "join another hub")
            return
        items = tuple(filter(None, map(stack.items.get, stack.welcome_items)))
        room = PAGE_BYTES_MAX - sum(len(item.payload) for item in items)
        hubs, page = self._book.named_to(member), _fitting(_page(stack, held), room)
        gone_s = tuple(stack.table.gone_ns(state.now_ns, each.id) // NS_PER_S for each in page)
        scope = state.chosen_scope()
        welcome = Welcome(
            stack.pool, page, hubs, stack.keys, token=hello.token, gone_s=gone_s, default_scope=scope, items=items
        )
        self._pacer.send(member, "membership", stack.pool, welcome, len(msgpack.encode(page)))

    def take_back(self, stack: PoolStack, here: NodeHere) -> None:
        """Readmit a member that this node has forgotten. The checks are those of a `Hello`."""
        hello = Hello(here.federation, here.member, stack.tier, WIRE_VERSION)
        if is_credible(here.member) and self._refusal(hello, stack) is None:
            self._take(stack, here.member)

    def _take(self, stack: PoolStack, member: Member) -> None:
        if stack.tier == self._state.settings.tier:
            self._limit.admit(member, children_of(stack))
        stack.take(member, "hello")

    def _refuse(self, hello: Hello, code: str, reason: str, hint: str) -> None:
        self._state.count("mpreg_joins_refused_total", code=code)
        hubs = self._book.named_to(hello.member) if code in ASK_OTHERS else ()
        refused = Refused(hello.wants, code, reason, hint, hubs, hello.token)
        self._state.tell((hello.member.address,), refused)

    def _refusal(self, hello: Hello, stack: PoolStack | None) -> tuple[str, str, str] | None:
        """Return the code, the reason and a hint if the node cannot be admitted."""
        settings, member, wants = self._state.settings, hello.member, hello.wants
        if hello.federation != settings.federation:
            reason = f"expected federation {settings.federation!r}, got {hello.federation!r}"
            return "federation", reason, "set federation.name"
        if hello.wire != WIRE_VERSION:
            return "wire", f"expected wire version {WIRE_VERSION}, got {hello.wire}", "upgrade"
        if refusal := too_old(member):
            return refusal
        if stack is None or wants not in (UPPER_POOL[member.tier], LOWER_POOL[member.tier]):
            reason = (
                f"{settings.id} is of tier {tier_name(settings.tier)} and has no {wants} pool "
                f"for a node of tier {tier_name(member.tier)}"
            )
            is_top = member.tier == "global"
            hint = "name a global hub in federation.seeds" if is_top else "name a hub one tier above as parent"
            return "tier", reason, hint
        if member.stands_by_for is not None and wants == "regional" and member.region != settings.region:
            reason = f"{member.id} of region {member.region} cannot be a standby in region {settings.region}"
            return "region", reason, "correct node.region or node.stands_by_for"
        held = stack.table.member(member.id)
        if held is not None and held.status in ("alive", "suspect"):
            if held.address == member.address:
                return None
            if (held.id, "failure_detector") in stack.refused:
                self._state.emit(stack, MemberIdContested(held))
            reason = f"{member.id} is {held.status} at {listens_at(held.address)}"
            return (
                "id_in_use",
                reason,
                ("give this node another id, or wait until the other has left or is declared failed"),
            )
        if refusal := region_taken(stack, member):
            return refusal
        if stack.tier != settings.tier or self._state.stands_by or member.tier == settings.tier:
            return None  # it becomes no child of this node
        if self._state.draining:
            return "draining", f"{settings.id} is draining", ""
        if reason := self._limit.refusal(member, children_of(stack)):
            return "full", reason, "join another hub, or raise the limit of that one in its section `hubs`"
        return None


def too_old(member: Member) -> tuple[str, str, str] | None:
    """Return the code, the reason and a hint if a node's release cannot work beside this one."""
    if protocol_of(member) >= PROTOCOL_VERSION_MIN:
        return None
    reason = f"expected mpreg 0.5.0 or later at {member.id}, got {member.version}"
    return "wire", reason, "upgrade through 0.5.0: all nodes must run it before any runs a later release"


def region_taken(stack: PoolStack, hub: Member) -> tuple[str, str, str] | None:
    """Return the code, the reason and a hint if a regional hub would found a second pool of its region.

    A hub that has failed or was shut down keeps its region, because it may return with its state. Of two hubs that have
    no pool yet, the older one gets the region.
    """
    if stack.tier != "global" or not (hub.founding and hub.leads("regional")):
        return None
    for other in (entry.member for entry in stack.table):
        is_older = other.status in ("alive", "suspect") and (other.started_ms, other.id) < (hub.started_ms, hub.id)
        may_have_pool = not other.founding or (other.founding == "ready" and other.status == "failed")
        if are_rivals(other, hub) and ((other.status != "left" or other.draining) if may_have_pool else is_older):
            hint = f"set node.stands_by_for: {other.id}; if that is gone for good, run `mpreg force-leave {other.id}`"
            return "region", f"region {hub.region} has the regional hub {other.id} already", hint
    return None


def are_rivals(other: Member, hub: Member) -> bool:
    """True if two hubs lead one region, and are neither a hub and its standby, nor two standbys of one hub."""
    are_related = hub.id == other.id or may_act_for(other, hub) or hub.acts_for in {other.id, other.acts_for} - {None}
    return hub.leads("regional") and _share_region(other, hub) and not are_related


def may_act_for(other: Member, hub: Member) -> bool:
    """True if a member is the standby that has taken a regional hub's pool over. One of 0.5.0 does not say so."""
    cannot_say = protocol_of(other) < PROTOCOL_VERSION and other.id != hub.id and _share_region(other, hub)
    return other.acts_for == hub.id or cannot_say


def _share_region(other: Member, hub: Member) -> bool:
    return other.leads("regional") and other.region == hub.region


def _page(stack: PoolStack, held: Member | None) -> list[Member]:
    """Order the members for a `Welcome`. The joiner's old record is first, so it can refute it; live hubs are next."""
    first = [held] if held is not None else []
    others = (entry.member for entry in stack.table if held is None or entry.member.id != held.id)
    return first + sorted(others, key=lambda each: (each.status != "alive", not each.leads(stack.tier), each.id))


def _fitting(members: list[Member], bytes_max: int) -> tuple[Member, ...]:
    """Return the first records that fit into a `Welcome`. Tags can make them large."""
    page = members[:WELCOME_MEMBERS_MAX]
    while len(msgpack.encode(page)) > bytes_max:
        page = page[: len(page) * 3 // 4]
    return tuple(page)


def children(state: NodeState) -> list[Member]:
    """Return the present members below this node. Empty unless it is a hub that is not on standby."""
    lead = [stack for stack in state.stacks.values() if stack.tier == state.settings.tier and not state.stands_by]
    return [member for stack in lead for member in children_of(stack)]


def children_of(stack: PoolStack) -> list[Member]:
    """Return the present members of a pool below this hub, by id, including its standby hubs.

    Several hubs may lead the global pool. There, a member's record names its parent once it has one.
    """
    below = [member for member in stack.table.present() if not member.leads(stack.tier)]
    return [member for member in below if stack.tier != "global" or member.parent in (None, stack.state.id)]
