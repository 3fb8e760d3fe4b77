"""State machine of the feature `swap`: a two-phase change that one node coordinates and all members follow.

1. Preflight: the coordinator asks each member whether it could run the new strategy. If one cannot, nothing changes.
2. Prepare: the pool decides that the swap is prepared. Each member runs the new strategy beside the old one, and
   announces both protocols.
3. Commit: when all present members announce the new protocol, the coordinator proposes to activate the new strategy.
4. Roll back: after a time-out, also if the coordinator has failed, any member proposes to keep only the old strategy.

A transport or a balancer is committed right after the preflight. A member that was offline fetches the current
decision from others.
"""

from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial

from msgspec import msgpack, structs

from mpreg_core import (
    NS_PER_MS,
    NS_PER_S,
    PLANES,
    BalancerContext,
    ChannelRefused,
    Closed,
    ConflictError,
    ConsensusContext,
    Family,
    GossipContext,
    InvalidInputError,
    MemberChanged,
    MpregError,
    NodeId,
    NotFoundError,
    PoolId,
    PoolLeft,
    PoolTier,
    ReadDone,
    StateChanged,
    StrategyContext,
    UnavailableError,
)
from mpreg_core.errors import in_words
from mpreg_node.features.spec import FeatureContext
from mpreg_node.features.state.decisions import DecisionMade
from mpreg_node.features.swap.comparison import Compared, compare
from mpreg_node.features.swap.engine_swap import EngineSwap, why_not
from mpreg_node.features.swap.known_decisions import VerifiedStrategies
from mpreg_node.features.swap.messages import (
    DecisionItem,
    KnownIndex,
    PreflightRequest,
    PreflightResponse,
    TransportProbe,
)
from mpreg_node.features.swap.outcomes import (
    SILENT,
    Answer,
    AtWork,
    Swapped,
    not_begun,
    refusal,
    shadow_ended,
    undecided,
)
from mpreg_node.features.swap.preflight import Preflight
from mpreg_node.features.swap.reconciler import WARM_NS, Reconciler
from mpreg_node.features.swap.record import (
    CONFIGURED,
    EXCLUSIVE,
    FAMILIES,
    KEY,
    Change,
    Pick,
    Strategies,
    as_decided,
    write,
)
from mpreg_node.features.swap.retries import SwapRetry
from mpreg_node.features.swap.stragglers import StragglerRepair
from mpreg_node.features.swap.transports import OwnTransports
from mpreg_node.kernel.bindings import StrategyBinding
from mpreg_node.kernel.feature import Channel, Feature
from mpreg_node.kernel.journal import decode_last
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.timers import Round
from mpreg_node.wire.channels import SWAP_CHANNEL

BUSY_NS = 100 * NS_PER_MS
IDLE_NS = 5 * NS_PER_S
DECIDE_NS = 5 * NS_PER_S
LATE_MS = 1_000
"""Delay, plus jitter, after which members other than the coordinator end an overdue swap."""

_saved = msgpack.Decoder(dict[PoolId, Strategies])


class Swaps(Feature):
    """Coordinates and follows swaps. `on_change` gets a log message when a strategy is activated."""

    def __init__(self, context: FeatureContext) -> None:
        self._state = context.state
        self._decisions = context.decisions
        self.balancers = context.balancers
        self.reconciler = Reconciler(context)
        self.engines = EngineSwap(
            context, lambda tier, pick: self.reconciler.part(tier, "consensus", pick), lambda text: self.on_change(text)
        )
        self.transports = OwnTransports(self._state, self.reconciler)
        self._preflight = Preflight(context, self.reconciler)
        self._proposing: set[PoolId] = set()
        self._waiting: dict[str, tuple[Change, PoolId, Answer]] = {}  # by the id of the swap
        self._again: list[SwapRetry] = []
        self._stragglers = StragglerRepair(context)
        self._stragglers_ns = 0
        self._journal = self._state.journal("swap")
        self._saved: dict[PoolId, Strategies] = {}
        self._round = Round(self._state, self._interval_ns, self._reconcile)
        self._verified = VerifiedStrategies(context, self._round.hurry)
        self.strategies = self._verified.strategies
        self.on_change: Callable[[str], object] = lambda text: None
        self.timed = (self._round,)
        self.events = {
            StateChanged: lambda stack, event: self._schedule_reconcile(stack) if event.key == KEY else None,
            MemberChanged: lambda _, event: self._round.hurry() if self.reconciler.is_busy() else None,
            ChannelRefused: lambda stack, event: self._stragglers.send_index(stack, event.peer),
            Closed: self._on_closed,
            ReadDone: lambda _, event: self._verified.on_read(event),
            PoolLeft: lambda stack, _: self._leave(stack.pool),
        }
        self.datagrams = (KnownIndex,)
        self.frames = {
            Channel(SWAP_CHANNEL, PLANES): {
                PreflightRequest: lambda _, sender, request: self._preflight.on_request(sender, request),
                PreflightResponse: lambda source, _, answer: self._preflight.on_response(source, answer),
                KnownIndex: lambda source, _, known: self._stragglers.on_known(source, known),
                DecisionItem: lambda source, _, decreed: self._stragglers.on_decision(source, decreed),
                TransportProbe: lambda source, _, knock: self.transports.on_probe(source, knock),
            },
        }

    def start(self) -> None:
        """Restore the strategies that were active when the node stopped, even if its configuration differs."""
        without_it = "the node then starts with its configured strategies, and not with those of the last swap"
        self._saved = decode_last(self._journal.name, self._journal.take(), _saved, without_it) or {}
        self._verified.known = dict(self._saved)
        for pool, strategies in self._saved.items():
            self.transports.follow(self.reconciler.begin_with(strategies, pool), strategies.pick("transport"))
        state = self._state
        pools: dict[PoolTier, tuple[PoolId, ...]] = {
            "global": ("global",),
            "regional": (f"regional:{state.settings.region}",),
            "local": (f"local:{state.home_hub}", f"local:{state.id}"),
        }
        for tier, names in pools.items():
            for pool in names:
                self.engines.begin_with(tier, pool)

    def _save(self) -> None:
        """An engine writes down its own decisions, but the node needs these before it has an engine."""
        pools = [stack.pool for stack in self._state.lowest_first()]
        known = {pool: each for pool in pools if (each := self.strategies(pool)).runs or each.balancer}
        if known != self._saved and self._state.settings.durable:
            self._saved = known
            self._journal.append(msgpack.encode(known), checkpoint=True)

    def on_pool(self, stack: PoolStack) -> None:
        self.reconciler.enter(stack)
        self._round.hurry()

    def _leave(self, pool: PoolId) -> None:
        self.reconciler.leave(pool)
        self._verified.forget(pool)

    def at_work(self) -> list[AtWork]:
        """Return the strategies that this node runs, by pool and family."""
        return [
            AtWork(
                stack.pool, part.family, leading.part.strategy,
                leading.beside.part.strategy if leading.beside is not None else "",
                part.strategy, self.strategies(stack.pool).epoch,
            )
            for stack in self._state.lowest_first()
            for part in self._state.parts_of(stack.tier)
            for leading in (stack.leading(part.family),)
        ]  # fmt: skip

    # a swap

    def swap(
        self,
        answer: Answer,
        pool: PoolId,
        family: Family,
        pick: Pick,
        *,
        within_ns: int,
        dry_run: bool = False,
        shadow: bool = False,
    ) -> None:
        """Change a strategy of a pool. `answer` gets `Swapped` or an error. Raises an `MpregError` if it is wrong.

        If all members run it already, with the same options, nothing changes, and the swap is done.
        `shadow`: the new strategy only works beside the old one, for `within_ns`, or until the next swap begins.
        """
        stack = self._stack(pool)
        if family not in (*FAMILIES, *EXCLUSIVE):
            raise InvalidInputError(f"expected one of {', '.join((*FAMILIES, *EXCLUSIVE))}, got {family!r:.80}")
        if family == "consensus" and (why := why_not(stack)):
            raise ConflictError(f"{self._state.id}: {why}")
        if family in EXCLUSIVE and shadow:
            raise InvalidInputError(f"two {family} strategies cannot run side by side: swap it without --shadow")
        self._check_free(pool)
        try:
            pick = as_decided(pick)
        except Exception as error:  # not all that Python has can be JSON
            raise InvalidInputError(f"{family} {pick}: {in_words(error)}") from error
        self.reconciler.refuse_secrets(stack.tier, family, pick)

        def asked(lacks: Mapping[NodeId, str], is_new: bool) -> None:
            decided = self.strategies(pool).pick(family)  # the members may all be unable to run it
            is_new = decided != pick and (is_new or decided != CONFIGURED)
            if lacks:
                answer(refusal(pool, lacks, may_pass={*lacks.values()} == {SILENT}))
            elif shadow and not is_new:
                answer(ConflictError(f"{pool} runs {pick} with these options already: there is nothing to compare"))
            elif dry_run or not is_new:
                answer(self._outcome(stack, family, pick, done=not dry_run))
            else:
                try:
                    self._check_free(pool)
                    self._prepare(answer, stack, family, pick, within_ns, shadow=shadow)
                except MpregError as error:
                    answer(error)

        if self.strategies(pool).pick(family) == pick:
            asked({}, False)
            return
        try:
            self._preflight.ask(stack, family, pick, asked)
        except MpregError:
            raise
        except Exception as error:
            raise InvalidInputError(f"{family} {pick}: {in_words(error)}") from error
        self._round.hurry()

    def _check_free(self, pool: PoolId) -> None:
        known = self.strategies(pool)
        if known.swap is not None and not known.swap.shadow:
            changing = f"its {known.swap.family} to {known.swap.to}"
            raise UnavailableError(f"{pool} is changing {changing}: wait until it is done")

    def _outcome(self, stack: PoolStack, family: Family, pick: Pick, *, done: bool) -> Swapped:
        members, epoch = len(stack.table.present()), self.strategies(stack.pool).epoch
        away = sorted(entry.member.id for entry in stack.table if entry.member.status == "failed")
        return Swapped(stack.pool, family, f"{pick}", epoch, members, done, tuple(away))

    def _prepare(
        self, answer: Answer, stack: PoolStack, family: Family, pick: Pick, within_ns: int, *, shadow: bool
    ) -> None:
        state = self._state
        until_ms = state.wall_ms + within_ns // NS_PER_MS
        change = Change(state.new_id(), family, pick, state.id, until_ms, self.engines.number(stack.pool), shadow)

        def decided(outcome: object) -> None:
            if isinstance(outcome, MpregError):
                answer(outcome)
            elif isinstance(outcome, DecisionMade) and outcome.applied and shadow:
                answer(structs.replace(self._outcome(stack, family, pick, done=False), shadow=change.id))
            elif isinstance(outcome, DecisionMade) and outcome.applied:
                self._waiting[change.id] = change, stack.pool, answer
                self._round.hurry()
            elif isinstance(outcome, DecisionMade) and outcome.decided.status == "timeout":
                answer(not_begun(stack.pool))
            elif self.strategies(stack.pool).aim(family) == pick and not shadow:
                begin = partial(self.swap, answer, stack.pool, family, pick, within_ns=within_ns)
                self._again.append(SwapRetry(stack.pool, family, until_ms, answer, begin))
            else:
                answer(UnavailableError(f"{stack.pool} has committed another swap meanwhile: try again"))

        value = self.strategies(stack.pool).prepared(change)
        if family in ("transport", "balancer"):  # all members have tried it
            value = value.committed()
        self._propose(stack, value, decided, min(DECIDE_NS, within_ns))

    def _propose(self, stack: PoolStack, value: Strategies, decided: Answer, within_ns: int = DECIDE_NS) -> None:
        def ended(outcome: object) -> None:
            self._proposing.discard(stack.pool)
            decided(outcome)

        self._proposing.add(stack.pool)
        try:
            self._decisions.propose(
                ended, "pool", KEY, write(value), within_ns, exactly_next=True, pool=stack.pool, own=True
            )
        except MpregError:
            self._proposing.discard(stack.pool)
            raise

    # each member

    def _schedule_reconcile(self, stack: PoolStack) -> None:
        self._round.hurry(self.reconciler.turn_ns(self.strategies(stack.pool)))

    def _interval_ns(self) -> int:
        is_busy = (
            self.reconciler.is_busy() or self.engines.is_busy() or self._preflight.open or self._waiting or self._again
        )
        return BUSY_NS if is_busy else IDLE_NS

    def _reconcile(self) -> None:
        self._preflight.look()
        for stack in self._state.lowest_first():
            known = self.strategies(stack.pool)
            for family, pick in self.reconciler.follow(stack, known):
                self.on_change(f"{stack.pool} runs {pick} as its {family} from now on (epoch {known.epoch})")
            self.engines.follow(stack, known)
            self.transports.follow(stack.tier, known.pick("transport"))
            if known.swap is not None and stack.pool not in self._proposing:
                self._conclude(stack, known, known.swap)
            self._answer(stack, known)
            for again in list(self._again):
                if again.is_over(stack.pool, known, self._state.wall_ms):
                    self._again.remove(again)
        self._save()
        if self._state.now_ns - self._stragglers_ns >= IDLE_NS:
            self._stragglers_ns = self._state.now_ns
            self._stragglers.seek()
        if self._interval_ns() == BUSY_NS:
            self._round.hurry(self._state.now_ns + BUSY_NS)

    def _conclude(self, stack: PoolStack, known: Strategies, swap: Change) -> None:
        """Propose how a swap ends, if it is for this node to do so."""
        is_mine = swap.by == self._state.id
        late_ms = self._state.wall_ms - swap.until_ms
        is_engine = swap.family == "consensus"
        if is_engine and not self.engines.has(stack.pool, swap.id):
            return  # the old engine ends, and nothing can be decided here
        missing = [] if is_engine else self._missing(stack, swap)
        if is_engine and (is_mine or late_ms >= LATE_MS or self.engines.is_overdue(stack.pool)):
            value = known.committed(self.engines.at[stack.pool])
        elif is_engine:
            return
        elif is_mine and late_ms < 0 and not missing and not swap.shadow:
            value = known.committed()
        elif late_ms >= (0 if is_mine else LATE_MS + self._state.rng.randrange(LATE_MS)):
            late = f"{', '.join(missing)} did not switch in time" if missing else "the pool did not commit in time"
            value = known.without_shadow() if swap.shadow else known.rolled_back(late)
        else:
            return
        with suppress(MpregError):  # the pool cannot decide now: look again later
            self._propose(stack, value, lambda outcome: None)

    def _missing(self, stack: PoolStack, swap: Change) -> list[NodeId]:
        """The present members that do not run the new strategy yet, as far as this node knows."""
        run = self.reconciler.runs[stack.pool, swap.family]
        if run.beside != swap.to or self._state.now_ns - run.since_ns < WARM_NS:
            return [self._state.id]
        leading = stack.leading(swap.family)
        protocol = (leading.beside or leading).part.protocol
        return [
            member.id for member in stack.table.present()
            if (swap.family, protocol) not in {(each.family, each.strategy) for each in member.speaks}
        ]  # fmt: skip

    def members(self, pool: PoolId) -> list[NodeId]:
        """The present members of a pool of this node. Raises `NotFoundError`."""
        return [member.id for member in self._stack(pool).table.present()]

    def trial(
        self, pool: PoolId, family: Family, pick: Pick
    ) -> tuple[StrategyBinding, StrategyContext | BalancerContext] | None:
        """A strategy to try, and its context. None if it runs. Raises `NotFoundError`, and what the strategy raises."""
        stack = self._stack(pool)
        if self.strategies(pool).pick(family) == pick:
            return None
        part = self.reconciler.part(stack.tier, family, pick)
        if family == "balancer":
            return part, self.balancers.context("")
        return part, _trial_context(self._state, stack, family)

    def compare(self, pool: PoolId) -> Compared:
        """Compare the shadow strategy with the active one at this node. Raises `NotFoundError`."""
        stack, known = self._stack(pool), self.strategies(pool)
        if known.swap is None or not known.swap.shadow:
            return Compared(self._state.id)
        run = self.reconciler.runs[pool, known.swap.family]
        return compare(self._state.id, self._state.now_ns, stack, known.swap, run)

    def end_shadow(self, answer: Answer, pool: PoolId, shadow: str) -> None:
        """End a shadow before its time. `answer` gets False if it had ended already. Raises an `MpregError`."""
        stack, known = self._stack(pool), self.strategies(pool)
        if known.swap is None or not known.swap.shadow or known.swap.id != shadow:
            answer(False)
        else:
            self._propose(stack, known.without_shadow(), lambda outcome: answer(shadow_ended(pool, outcome)))

    def _stack(self, pool: PoolId) -> PoolStack:
        stack = self._state.stacks.get(pool)
        if stack is None:
            pools = ", ".join(self._state.stacks)
            raise NotFoundError(f"this node is not in {pool}, but in {pools}: use a member of {pool}")
        return stack

    def _answer(self, stack: PoolStack, known: Strategies) -> None:
        """Report the outcome of a swap to its caller, as soon as it is known here."""
        for change, pool, answer in list(self._waiting.values()):
            is_open = known.swap is not None and known.swap.id == change.id
            if pool != stack.pool or (is_open and self._state.wall_ms < change.until_ms + LATE_MS):
                continue
            del self._waiting[change.id]
            if is_open:
                answer(undecided(pool, change.family))
            elif known.done == change.id:
                answer(self._outcome(stack, change.family, change.to, done=True))
            else:
                answer(
                    UnavailableError(f"rolled back: {known.undone}; {pool} keeps its previous strategy", definite=True)
                )

    def _on_closed(self, stack: PoolStack, closed: Closed) -> None:
        if stack is not self._state.retained:  # else this node changes the engine when it returns to the pool
            self.engines.on_closed(stack, closed)
            self._round.hurry()


def _trial_context(state: NodeState, stack: PoolStack, family: Family) -> StrategyContext:
    """Return the context of a machine that runs only for a trial."""
    place = state.own_record(stack.tier), stack.pool, stack.tier, state.stream("trial", stack.pool), state.now_ns
    if family == "consensus":
        return ConsensusContext(*place, (), bytes, federation=state.settings.federation)
    if family == "gossip":
        return GossipContext(*place, stack.items, federation=state.settings.federation)
    return StrategyContext(*place, federation=state.settings.federation)
