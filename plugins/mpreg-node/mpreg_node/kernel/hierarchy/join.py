"""The node's side of the join protocol, and failover to another hub.

A node sends `Hello`, by stream, to the membership port of its home hub and of the seeds. If these do not respond, or
the home hub is known to be gone, it also tries its `KnownHubs`, one at a time: first those of the parent's tier, then
guides. A guide is a hub of a higher tier, which cannot admit the node but names hubs that can. Attempts back off with
jitter. Each attempt resolves the names again, and goes to all their addresses.

If the hub fails or drains, a standby hub in the pool gets a moment to take over before the node tries elsewhere.
`features/failover/failback.py` decides when the node returns to its home hub.
"""

from collections.abc import Callable, Sequence

from msgspec import structs

from mpreg_core.backoff import Backoff
from mpreg_core.contracts.events import JoinRefused, MemberChanged
from mpreg_core.contracts.members import Address
from mpreg_core.ids import NodeId, PoolId, is_pool_id
from mpreg_core.limits import WIRE_VERSION
from mpreg_core.names import Endpoint, is_loopback, tier_name
from mpreg_core.units import NEVER_NS, NS_PER_MS, NS_PER_S
from mpreg_node.kernel.frames import Goodbye, Hello, NodeHere, Refused, Welcome, WhoIsThere
from mpreg_node.kernel.hierarchy.admission import too_old
from mpreg_node.kernel.hierarchy.host_names import HostNames
from mpreg_node.kernel.hierarchy.known_hubs import KnownHubs
from mpreg_node.kernel.hierarchy.overcommit import placement
from mpreg_node.kernel.hierarchy.uplink import MOVING_NS, Uplink, serves
from mpreg_node.kernel.journal import UnreadableRecordError
from mpreg_node.kernel.member_table import listens_at, supersedes
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.kernel.pools import Pools
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.timers import Timer
from mpreg_node.wire.hub_summary import HubSummary

FIRST_WAIT_NS = 250 * NS_PER_MS
WAIT_MAX_NS = 5 * NS_PER_S
FEW = 32
FEW_WAIT_NS = 1500 * NS_PER_MS
"""Backoff limit in a pool of at most `FEW` members, and of a voter that has restarted.

A hub that has forgotten them needs a `Hello` within `ALONE_NS`.
"""

CHECK_NS = 2 * NS_PER_S
"""Interval at which a node checks that its hub still serves it. It also checks when the hub's record changes."""

GUIDES_ASKED = 3
"""Guides contacted in one attempt."""

HOME_GUIDE_NS = 30 * NS_PER_S
"""Interval of lookups that can wait: where the home hub is now, or whether another global hub is back."""

HOME_TRIES = 3
REFUSED_LOG_NS = 30 * NS_PER_S

PLAN_MAX = 3
"""Addresses named in a log message."""

STAND_IN_NS = 3 * NS_PER_S
"""Time that a standby hub has to take over, before a node tries the hubs of other pools."""

UNREACHED_NS = 6 * NS_PER_S
"""Time after which a hub that responds to `WhoIsThere` but not to `Hello` cannot reach the advertised address.

The first response uses the request's connection, and the second the advertised address. The hub's transport retries
within 5 s.
"""


class Joiner(Timer):
    """Join state machine: chooses the hubs to contact, schedules the attempts, and handles the responses.

    `attached` is called with the pool of each new hub. `refusal` is the latest reason why no hub admits this node.
    """

    def __init__(self, state: NodeState, pools: Pools, uplink: Uplink, attached: Callable[[PoolStack], None]) -> None:
        self._state = state
        self._pools = pools
        self._uplink = uplink
        self._attached = attached
        self.book = KnownHubs(state)
        self.names = HostNames(state)
        self._welcomed_by: NodeId = ""
        self._here_ns: int | None = None  # since when a hub answers `WhoIsThere`, and not `Hello`
        self.refusal = ""
        self._attempts = 0
        self._turn = 0  # how many times others than the home hub and the seeds were asked
        self._attempt_ns = 0
        self._token = state.stream("hello").getrandbits(63)  # ties responses to this node's requests
        self._guides: frozenset[NodeId] = frozenset()  # the ones that were asked last
        self._guide_ns = self._seeds_ns = 0
        self._reported = ("", 0)  # the reason reported last, and when

    @property
    def needed(self) -> bool:
        """False only for a global hub that has no seeds and knows no other global hub."""
        return self._state.parent_tier is not None or bool(self._state.settings.seeds or self.book)

    def start(self) -> None:
        """Make the first attempt, if the node needs to join."""
        self._state.set_phase("joining" if self.needed else "ready")
        if self.needed:
            self.on_deadline()

    def start_anew(self) -> None:
        """Restart the search, because the node's position in the tree has changed."""
        self._attempts = 0
        self._uplink.start_anew()
        if self._state.parent_tier is None:
            self._settle()
        self.hurry()

    # scheduling

    def hurry(self) -> None:
        """Make the next check due now."""
        self.due_ns = self._state.now_ns

    def on_member(self, stack: PoolStack, event: MemberChanged) -> None:
        """Check at once if the parent changed, or if a hub appears while this node has none."""
        member, uplink = event.member, self._uplink
        is_parent = member.id == self._state.parent and event.change in ("failed", "left", "updated")
        if is_parent or (member.tier == stack.tier and (uplink.lost_ns is not None or not uplink.attached())):
            self.hurry()

    def on_deadline(self) -> None:
        """Check that the node is attached. If it is not, make the next attempt."""
        state, uplink = self._state, self._uplink
        if state.phase == "stopped":
            self.due_ns = NEVER_NS
            return
        if state.parent_tier is None:
            wait_ns = self._look_for_peers()
        elif uplink.attached() or self._follow():
            self._attempts = self._turn = 0
            uplink.mark_back()
            self._settle("its hub is back")  # it resumed from a drain while it had none
            wait_ns = CHECK_NS
        else:
            if uplink.mark_lost():
                uplink.report(None, f"it {uplink.why_lost()}; {self._plan()}")
            if self._attempts >= HOME_TRIES:
                self._report_silence()
            self._hello(self._first() + self._former_voters(), self._others())
            wait_ns = self._backoff()
        self.due_ns = state.now_ns + round(wait_ns * state.rng.uniform(0.8, 1.2))

    def _follow(self) -> bool:
        """Attach to the hub that now leads this node's pool, if the leader has changed."""
        upper = self._state.upper_stack()
        if upper is None:
            return False
        for member in upper.table.present():
            if serves(member, upper.tier):
                self.attach(upper, member.id)
                return self._uplink.attached()
        return False

    def _look_for_peers(self) -> int:
        """Contact the peers of a global hub, and return the time until the next attempt.

        A hub that is alone contacts its seeds. If none responds, it serves alone and keeps trying. A hub with peers
        contacts only the seeds and global hubs that its pool lacks, so that two halves merge.
        """
        state = self._state
        upper = state.upper_stack()
        if upper is not None and len(upper.table) > 1:
            self._attempts = 0
            self._settle("others have joined it")
            missing = [hub for hub in self.book.to_join() if upper.table.get(hub.hub) is None]
            seeds: tuple[Address, ...] = ()
            if self._seeds_ns <= state.now_ns:
                self._seeds_ns, seeds = state.now_ns + WAIT_MAX_NS, self._unmet(upper)
                self.names.refresh()
            if not missing and not seeds:
                return CHECK_NS
            first = self._turn * GUIDES_ASKED % len(missing) if missing else 0  # some may be gone for good
            self._hello(seeds, missing[first : first + GUIDES_ASKED])
            return HOME_GUIDE_NS if missing else CHECK_NS
        if self._attempts >= HOME_TRIES:
            self._report_silence()
            self._settle("no seed responds: it serves alone")
        self._hello(state.settings.seeds, self._others())
        return self._backoff()

    def _unmet(self, upper: PoolStack) -> tuple[Address, ...]:
        """The seeds at which no member of the pool listens."""
        met = {(member.address.host, member.address.membership) for member in upper.table.present()}
        me = self._state.settings.address
        met.discard((me.host, me.membership))  # a name may stand for this node and for others
        named = (seed for seed in self._state.settings.seeds if (seed.host, seed.membership) not in met)
        return tuple(seed for seed in self.names.expand(named) if (seed.host, seed.membership) not in met)

    def _backoff(self) -> int:
        upper = self._state.upper_stack()
        members = len(upper.table) if upper is not None else 0
        are_few = members <= FEW if members > 1 else bool(self._state.remembered.voters)
        return Backoff(FIRST_WAIT_NS, FEW_WAIT_NS if are_few else WAIT_MAX_NS).delay(self._attempts)

    # candidates

    def _hello(self, addresses: tuple[Address, ...], others: Sequence[HubSummary]) -> None:
        state = self._state
        self._attempts += 1
        self._attempt_ns = state.now_ns
        self._turn += bool(others)
        self._guides = frozenset(hub.hub for hub in others if hub.tier != (state.parent_tier or "global"))
        has_hub = state.parent_tier is not None and self._uplink.attached()
        hello = self._own_hello(has_hub=has_hub)
        self.names.refresh()
        addresses = self._expanded(addresses)
        state.tell(addresses + tuple(hub.address for hub in others), hello)
        if self._attempts > HOME_TRIES and not has_hub:
            state.tell(addresses, WhoIsThere(self._token))

    def _own_hello(self, *, has_hub: bool) -> Hello:
        state, federation = self._state, self._state.settings.federation
        return Hello(federation, state.own_record(state.upper), state.upper, WIRE_VERSION, has_hub, self._token)

    def greet(self, address: Address) -> None:
        """Ask a member of another global pool to admit this global hub."""
        self._state.tell((address,), self._own_hello(has_hub=False))

    def _expanded(self, addresses: tuple[Address, ...]) -> tuple[Address, ...]:
        """A hub's record may have another name than the configured ones: the transport resolves that one."""
        configured = {each.host for each in (self._state.home_address, *self._state.settings.seeds) if each}
        others = tuple(each for each in addresses if each.host not in configured)
        return self.names.expand(each for each in addresses if each.host in configured) + others

    def on_resolved(self, host: str, addresses: tuple[str, ...], error: str) -> None:
        """Retry at once if a name has a new address."""
        if self.names.on_resolved(host, addresses, error) and self.due_ns < NEVER_NS:
            self._attempts, self._seeds_ns = min(self._attempts, HOME_TRIES - 1), 0
            self.hurry()

    def ask_home(self) -> None:
        """Send a `Hello` to the home hub, and now and then to guides, which may know its new address."""
        guides = self.book.guides() if self._guide_ns <= self._state.now_ns else []
        if guides:
            self._guide_ns = self._state.now_ns + HOME_GUIDE_NS
        self._hello(self._home(), guides[:GUIDES_ASKED])

    def _home(self) -> tuple[Address, ...]:
        return self.book.addresses_of(self._state.home_hub, self._state.home_address)

    def _first(self) -> tuple[Address, ...]:
        return self._home() + self._state.settings.seeds

    def _former_voters(self) -> tuple[Address, ...]:
        """Return the other voters of the pool that this node was in before its restart, if its only hub is silent.

        The pool goes on without its hub, and may need this node's vote. Any member can admit it, but checks no limit of
        children. So none is asked if it may have moved to another hub.
        """
        state = self._state
        if state.upper_stack() is not None or not self.refusal.startswith("no_answer"):
            return ()
        if any(hub.hub != state.home_hub and hub.is_usable for hub in self.book.to_join()):
            return ()
        pools = (voters for pool, voters in state.remembered.voters.items() if is_pool_id(pool, state.upper))
        return tuple(voter.address for voters in pools for voter in voters if not voter.leads(state.upper))

    def _others(self) -> list[HubSummary]:
        """Return the hubs to contact beside the home hub and the seeds: first none, then candidates, then guides.

        The home hub gets some attempts alone, unless it is known to be gone.
        """
        state, home_hub, lost_ns = self._state, self._state.home_hub, self._uplink.lost_ns
        home, upper = state.member(home_hub) if home_hub else None, state.upper_stack()
        is_home_lost = home is not None and (home.status in ("failed", "left") or home.draining)
        if self._attempts < HOME_TRIES and not is_home_lost and self._first():
            return []
        if upper is not None:
            is_stood_in_for = any(member.stands_by_for is not None for member in upper.table.present())
            if state.stands_by or (lost_ns is not None and state.now_ns - lost_ns < STAND_IN_NS and is_stood_in_for):
                return []
        fitting = self._spread([hub for hub in self.book.to_join() if hub.hub != home_hub])
        usable = sum(hub.is_usable for hub in fitting)
        asked = [fitting[self._turn % len(fitting)]] if fitting else []
        guides = self.book.guides() if self._turn >= usable else []
        first = (self._turn - usable) * GUIDES_ASKED % len(guides) if guides else 0
        return [*asked, *guides[first : first + GUIDES_ASKED]]

    def _spread(self, hubs: list[HubSummary]) -> list[HubSummary]:
        """Order the candidates. If this node's pool has lost its hub, the one for this node's rank in the pool is
        first.

        Members that have just left for another hub keep their ranks. A hub may refuse because it does not know of the
        loss yet, so the second choices differ, too: the hubs as near as the first one follow it in a circle.
        """
        state, upper, lost_ns = self._state, self._state.upper_stack(), self._uplink.lost_ns
        if upper is None or lost_ns is None:
            return hubs
        rank = sum(
            entry.member.id < state.id and not entry.member.leads(upper.tier)
            for entry in upper.table
            if entry.member.status in ("alive", "suspect")
            or (entry.member.status == "left" and entry.since_ns > lost_ns - MOVING_NS)
        )
        usable = [hub for hub in hubs if hub.is_usable and hub.hub != state.parent]
        region = state.settings.region
        first = placement(usable, rank, region)
        if first is None:
            return hubs
        circle = [hub for hub in usable if (hub.region == region) == (first.region == region)]
        at = circle.index(first)
        return circle[at:] + circle[:at] + [hub for hub in hubs if hub not in circle]

    # responses

    def on_welcome(self, source: NodeId, sender: Endpoint, welcome: Welcome) -> None:
        """Merge a `Welcome`, and enter its pool if this node requested that. `sender` is the connection's other end.

        Raises `FrameError` if the sender claims another tier than its certificate has.
        """
        state = self._state
        if state.phase == "stopped":
            return
        for member in welcome.members:
            if member.id == source:
                state.check_owner(source, member)
        present = (it for it in welcome.members if it.id != state.id and it.status in ("alive", "suspect"))
        if refusal := next(filter(None, map(too_old, present)), None):  # a hub of 0.5.0 admits such members
            if (stack := state.stacks.get(welcome.pool)) is None or len(stack.table) == 1:
                self._decline(sender, welcome.pool)
            self.on_refused(source, Refused(state.upper, *refusal, token=welcome.token))
            return
        self._learn_hubs(welcome)
        if welcome.token == self._token:
            if not self._welcomed_by:  # a move to another hub must not hide the keys of programs that run
                state.inherit_scope(welcome.default_scope)
            self._welcomed_by = source
        self._enter(source, sender, welcome)

    def _enter(self, source: NodeId, sender: Endpoint, welcome: Welcome) -> None:
        state, tier = self._state, self._state.upper
        stack = state.stacks.get(welcome.pool)
        if stack is None:
            is_response = welcome.joins and welcome.token == self._token
            if not is_response or not is_pool_id(welcome.pool, tier) or state.phase == "stopped":
                return
            if self._uplink.attached() and (self._uplink.at_home() or not self._leads_home(welcome)):
                self._decline(sender, welcome.pool)
                return
            if (journal := self._pools.release(welcome.pool)) is not None:
                journal.when_durable(lambda: self._enter(source, sender, welcome))
                return
            try:
                stack = self._pools.enter(welcome.pool, tier, via=source, keys=welcome.keys)
            except UnreadableRecordError as error:  # only now does the node know which journals it needs
                self._decline(sender, welcome.pool)
                self._report(source, f"storage: in node.data_dir, the journal {error}", "")
                return
        else:
            stack.learn_keys(welcome.keys)
        stack.take_page(welcome)
        mine = stack.table.member(state.id)
        if mine is not None and any(each.id == state.id and supersedes(mine, each) for each in welcome.members):
            stack.tell_of_itself(mine, sender)  # who thinks that this node has left takes no gossip from it
        if stack.tier == tier and state.parent_tier is None:
            self._settle()
        elif stack.tier == tier:
            self.attach(stack, source)
            if sum(other.tier == tier for other in state.stacks.values()) > 1:
                self._pools.leave(stack, "no hub leads it")

    def _leads_home(self, welcome: Welcome) -> bool:
        """True if the home hub is alive in the welcoming pool, and does not drain."""
        home = self._state.home_hub
        return any(each.id == home and each.status == "alive" and not each.draining for each in welcome.members)

    def _decline(self, sender: Endpoint, pool: PoolId) -> None:
        """Leave a pool that has admitted this node, and that this node does not enter.

        The `Goodbye` uses the connection of the `Welcome`, because the addresses in that may be forged.
        """
        gone = structs.replace(self._state.own_record(self._state.upper), status="left")
        self._state.tell((sender,), Goodbye(pool, gone))

    def attach(self, stack: PoolStack, to: NodeId) -> None:
        """Attach to a hub, or to the leader of its pool. Leave other pools of this tier."""
        state, uplink = self._state, self._uplink
        hub = stack.table.member(to)
        if hub is None or not hub.leads(stack.tier):
            hub = next((member for member in stack.table.present() if member.leads(stack.tier)), None)
        is_new = hub is not None and state.parent != hub.id
        if hub is None or (is_new and uplink.attached() and (uplink.at_home() or not serves(hub, stack.tier))):
            return
        uplink.move(hub.id, "joined")
        self._attempts, self.refusal = 0, ""
        for other in [other for other in state.stacks.values() if other.tier == stack.tier and other is not stack]:
            self._pools.move_out(other, f"attached to {hub.id}")
        if is_new:
            state.announce()
            self._attached(stack)
        self._settle()

    def _settle(self, reason: str = "") -> None:
        """Go from the phase `joining` to `ready`."""
        if self._state.phase == "joining":
            self._state.set_phase("ready", reason)

    def on_refused(self, by: str, refused: Refused) -> None:
        """Report a refusal, and try the hubs that it names next."""
        is_news = self._learn_hubs(refused)
        is_guide = by in self._guides or (self._uplink.lost_ns is not None and by != self._state.home_hub)  # or a seed
        if not is_guide or refused.code != "tier":  # a guide always refuses
            self._report(by, f"{refused.code}: {refused.reason}", refused.hint)
        if is_news and self.due_ns < NEVER_NS:
            self._turn = 0
            self.due_ns = min(self.due_ns, max(self._state.now_ns, self._attempt_ns + FIRST_WAIT_NS))

    def on_here(self, response: NodeHere) -> None:
        """Report that a hub responds on this node's connection, but cannot reach its advertised address."""
        state, hub = self._state, response.member.id
        if response.token != self._token or hub == state.id or self._attempts <= HOME_TRIES:
            return
        if self._here_ns is None:
            self._here_ns = state.now_ns
        is_loopback_only = is_loopback(state.settings.address.host) and not is_loopback(response.member.address.host)
        if state.now_ns - self._here_ns < UNREACHED_NS and not is_loopback_only:
            self.due_ns = min(self.due_ns, self._here_ns + UNREACHED_NS)
        else:
            reason = f"unreachable: {hub} answers, but does not reach this node at {listens_at(state.settings.address)}"
            self._report(hub, reason, "set network.advertise_host to an address that it can use, or open the port")

    def _learn_hubs(self, response: Welcome | Refused) -> bool:
        """Store the hubs that a response to this node's `Hello` names. Return True if one of them is new."""
        if response.token == self._token:
            self._here_ns = None
        return response.token == self._token and self.book.learn(response.hubs)

    # diagnostics

    def trouble(self) -> list[str]:
        """Return why this node has no hub, and what it tries next. Empty if it has one, or needs none."""
        uplink = self._uplink
        if uplink.attached() and self._state.phase != "joining":
            return []
        lost = f"{self._state.parent} {uplink.why_lost()}" if uplink.lost_ns is not None else ""
        return [each for each in (lost, self.refusal, self._plan()) if each]

    def alone(self) -> str:
        """Return a warning for a global hub that has seeds, but has met no seed and no other global hub. Else empty."""
        state, upper = self._state, self._state.upper_stack()
        seeds = state.settings.seeds
        if upper is None or not seeds or state.parent_tier is not None or state.settings.bootstrap_expect == 1:
            return ""
        own, wanted = (
            state.settings.address,
            {(host, s.membership) for s in seeds for host in self.names.hosts_of(s.host)},
        )
        if all(each.host == own.host and each.membership == own.membership for each in seeds):
            return ""
        for member in (entry.member for entry in upper.table if entry.member.status != "left"):
            is_seed = member.id == self._welcomed_by or (member.address.host, member.address.membership) in wanted
            if member.id != state.id and (is_seed or member.tier == "global"):
                return ""
        why = self.refusal or f"no other hub answers at {', '.join(map(self._describe, seeds))}"
        return f"this hub has seeds, and is alone in the global pool: {why}"

    def _report(self, by: str, reason: str, hint: str) -> None:
        """Report why this node has no hub. The same reason is repeated once in `REFUSED_LOG_NS`."""
        self.refusal = f"{reason} ({hint})" if hint else reason
        last, reported_ns = self._reported
        if last != reason or self._state.now_ns - reported_ns >= REFUSED_LOG_NS:
            self._reported = (reason, self._state.now_ns)
            next_step = "" if self._uplink.attached() else self._plan()
            self._state.emit(None, JoinRefused(by, reason, "; ".join(filter(None, (hint, next_step)))))

    def _report_silence(self) -> None:
        """Report that no hub responds, unless one has just refused."""
        last, reported_ns = self._reported
        if last and self._state.now_ns - reported_ns < REFUSED_LOG_NS:
            return
        places = ", ".join(map(self._describe, self._first()))
        if places:
            hint = "start it, compare the keys, or correct node.parent_hub, federation.peers or federation.seeds"
            self._report(self._state.home_hub or places, f"no_answer: no hub answers at {places}", hint)
        elif not len(self.book):
            reason = f"no_hub: this node of tier {tier_name(self._state.settings.tier)} knows no hub to join"
            self._report("nobody", reason, "set node.parent_hub or federation.seeds")
        else:
            self._report("nobody", "no_answer: none of the known hubs responds", "start one of them")

    def _describe(self, address: Address) -> str:
        """Format an address with the error of the transport, if there is one."""
        trouble = self.names.trouble(address)
        return f"{listens_at(address)} ({trouble})" if trouble else listens_at(address)

    def _plan(self) -> str:
        """Describe the next attempt."""
        asked = [f"{hub.hub} at {listens_at(hub.address)}" for hub in self._others()]
        asked += [f"{self._state.home_hub} at {listens_at(address)}" for address in self._home()]
        asked += map(listens_at, self._state.settings.seeds)
        if not asked:
            return "it knows no other hub to try"
        more = f" and {len(asked) - PLAN_MAX} more" if len(asked) > PLAN_MAX else ""
        return f"next it tries {', '.join(asked[:PLAN_MAX])}{more}"
