"""One run: the federation forms, has rounds of trouble, is mended, and its end state is checked.

A round has three phases. First its steps are played while the programs work. Then the faults of a minority stay and all
others are mended: the rest must make progress, and `doctor` must name what is dead. Then all is mended.
"""

import logging
import os
import tempfile
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from random import Random
from typing import Any

import anyio

from mpreg_core import MpregError, ns
from mpreg_node.features.operations.kinds import KINDS
from swarm import (
    contention,
    defaults,
    goodput,
    liveness,
    missed_restore,
    newcomers,
    order,
    slow_pool,
    system,
    tables,
    traffic,
)
from swarm.faults import FAULTS, shorten
from swarm.federation import CLEANUP_S, Federation, Host, NodeHost, Violation
from swarm.interrupted_join import InterruptedJoin
from swarm.operations import OPERATIONS, POD
from swarm.plan import TROUBLE_S, Plan
from swarm.processes import Process
from swarm.restore import back_up, restore
from swarm.trouble import Trouble
from swarm.two_restores import Backup, restore_both
from swarm.workloads import WORKLOADS

FORGOTTEN_S = 100
"""Stands for the day after which a pool forgets a member, in runs with pods."""

WHOLE_S = 300
"""Time for a mended pool to have just its running hubs as voters."""

NOTICE_S = 45
"""Time for `doctor` to name a failure, or to take a finding back."""

FORMED_S = 15
"""Members that join a pool later than this do not vote at once."""

GROWING = 3
"""A table with so many pods grows with them. Fewer may be a last value, such as the founder of a pool."""

SETTLE_S = 20
BUGS = ("CoreFailed", "DecisionSkipped", "StrategyFailed", "HttpFailed")


class Run:
    """`say` gets each step and each line that a node logs. `digest` is over all that the network has carried."""

    def __init__(self, plan: Plan, say: Callable[[str], None] = lambda line: None) -> None:
        self.plan, self._say = plan, say
        self._rng = Random(f"{plan.seed}/run")
        self._two_restores_rng = Random(f"{plan.seed}/two restores")
        self.digest = ""

    @property
    def progress(self) -> int:
        """For the watchdog."""
        return self.federation.world.progress if hasattr(self, "federation") else 0

    def play(self) -> Violation | None:
        plan = self.plan
        limits = plan.limits | ({"REAP_AFTER_NS": ns(FORGOTTEN_S)} if plan.has_pods else {})
        memory = "/dev/shm" if os.access("/dev/shm", os.W_OK) else None
        with ExitStack() as stack:
            folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="swarm-", dir=memory)))
            federation = self.federation = Federation(plan, folder)
            self.trouble = Trouble(federation, self._note)
            self.workloads = [WORKLOADS[name](name, self.trouble) for name in plan.workloads]
            stack.enter_context(system.collected_on_schedule(federation.world))
            stack.enter_context(system.replaced(federation.internet, limits, self._on_log))
            try:
                self._form()
                for number in range(plan.rounds):
                    self._round(number)
                self._end()
            except Violation as violation:
                return violation
            finally:
                self._note("the run ends")
                self.digest, self._say = federation.internet.digest.hexdigest(), lambda line: None
                federation.kill()
        return None

    def _note(self, text: str) -> None:
        self._say(f"{self.federation.now_s:10.4f}  * {text}")

    def _on_log(self, record: logging.LogRecord) -> None:
        process = Process.current
        if process is not None and process.is_alive:
            text = logging.Formatter().format(record)
            self._say(f"{self.federation.now_s:10.4f}  {process.name}: {text}")
            if not hasattr(record, "event"):
                self.federation.fail(Violation("log", f"{process.name}: this line names no event: {text}"))
            elif record.event in BUGS:
                self.federation.fail(Violation("bug", f"{process.name}: {text}"))

    # phases

    def _form(self) -> None:
        federation, rng = self.federation, Random(f"{self.plan.seed}/distance")
        if "firewalled_hub" in self.plan.distance:
            self._note("a hub starts behind a firewall")
            newcomers.start_firewalled(federation, newcomers.newcomer(federation, "firewalled"))
            federation.world.run(rng.uniform(0, 2))
        if "apart" in self.plan.distance and len(federation.hubs) > 1:
            self._note("the hubs start apart")
            defaults.start_apart(federation, Random(f"{self.plan.seed}/apart"))
        for node in federation.hosts:
            node.start()
        self._check_deadlines()
        self._await_whole()
        federation.world.run(FORMED_S * bool(federation.leaves))
        first = federation.deciders[0]
        federation.call(first, lambda node: node.state.put("formed", 1, scope=federation.scope, if_absent=True))
        for hub in federation.newcomers:
            newcomers.check_firewalled(federation, hub, rng)
        if "unconfigured" in self.plan.distance:
            self._note("all hubs restart under new host names")
            defaults.check_restart(federation, Random(f"{self.plan.seed}/unconfigured"))
            self._await_whole()
        if "large_state" in self.plan.distance:
            newcomers.fill(federation, rng, rng.uniform(1e6, 3e6))
        for workload in self.workloads:
            workload.set_up()
        federation.pod_program = self._program
        for leaf in federation.leaves * self.plan.has_owners:
            leaf.run(self._program)
        self._rng.choice(federation.entries).run(self._program)
        for number in range(3):
            hubs = self._rng.sample(federation.entries, min(3, len(federation.entries)))
            federation.client(f"client-{number + 1}", hubs, self._program, self.plan.far_s * (number == 0))

    async def _program(self, host: Host) -> None:
        async with anyio.create_task_group() as tasks:
            for workload in self.workloads:
                if workload.runs_in_pods or host not in (*self.federation.pods, *self.federation.leaves):
                    tasks.start_soon(
                        workload.run, host, Random(f"{self.plan.seed}/{workload.name}/{host.name}/{host.life}")
                    )

    def _round(self, number: int) -> None:
        federation, trouble, scripts = self.federation, self.trouble, FAULTS | OPERATIONS
        federation.is_busy = True
        trouble.play([(step, scripts[step.kind]) for step in self.plan.steps if step.round == number], TROUBLE_S)
        self._check_breakers()
        victims = list(dict.fromkeys(each.victim for each in trouble.active if each.victim in federation.deciders))
        tolerated = len(federation.deciders) - federation.quorum_of(len(federation.deciders))
        if minority := self._rng.sample(victims, min(len(victims), tolerated)):
            self._note(f"the faults of {[hub.name for hub in minority]} stay")
            trouble.mend(but=minority)
            self._check_without(minority)
        self._note("all is mended")
        trouble.mend()
        self._await_running(federation.hosts)
        self._recover()
        programs = [host for host in federation.hosts if host.program is not None and host not in federation.pods]
        self._check_progress(federation.deciders, programs)
        self._await_whole()

    def _recover(self) -> None:
        """A hub that is stopped gives up its vote. If one of two voters then loses its disk, an operator must act."""
        federation = self.federation

        def survivors() -> list[NodeHost]:
            hubs = [] if liveness.has_quorum(federation, federation.deciders) else federation.deciders
            hubs = [hub for hub in hubs if hub is not self.trouble.damaged and hub.name in hub.voters()]
            return [hub for hub in hubs if any(hub.name in it and len(it) == 2 for it in liveness.voter_sets(hub))]

        if self.trouble.damaged is not None and not federation.wait(lambda: not survivors(), liveness.WITHIN_S):
            self._note(f"the pool is recovered at {survivors()[0].name}")
            with suppress(MpregError):
                federation.call(survivors()[0], lambda node: node.feature("backup").recover(federation.pool))

    def _check_without(self, minority: Sequence[NodeHost]) -> None:
        federation = self.federation
        core = [hub for hub in federation.deciders if hub not in minority]
        self._await_running(core)
        clients = [federation.client(f"at-{hub.name}-{len(federation.clients)}", [hub]) for hub in core]
        decides = self._check_progress(core, clients)
        for client in clients:
            client.stop()
        deaths = [each for each in self.trouble.active if each.is_fatal and not each.victim.is_alive]
        dead = {each.victim.name for each in deaths if any(map(each.is_remembered_by, core))}
        self._check_doctor(core, dead - self.trouble.removed, decides)

    def _end(self) -> None:
        federation = self.federation
        federation.is_over = True
        federation.world.run(SETTLE_S + self.plan.idle_s)
        self._check_doctor(federation.hubs, (), True)
        self._check_tolerance()
        self._check_replicas()
        if self._rng.random() < 0.3:
            self._check_restore()
        auditor = federation.client("auditor", federation.deciders)
        self._await_running([auditor])
        for workload in self.workloads:
            try:
                federation.call(auditor, workload.check)
            except MpregError as error:
                raise Violation("liveness", f"the check of {workload.name} failed: {error!r}") from error
        if "requests" in self.plan.workloads:
            self._check_goodput()
        if federation.pods:
            self._check_tables()
        if self.plan.has_slow_pool:
            self._check_slow_pool()
        if len(federation.hubs) > 1 and "requests" in self.plan.workloads:
            self._note("the calls are counted")
            traffic.check(federation, Random(f"{self.plan.seed}/traffic"))
        if "order" in self.plan.distance:
            self._check_order()
        if "contention" in self.plan.distance and len(federation.deciders) > 1:
            self._note("the hubs compete for a key")
            contention.check(federation, Random(f"{self.plan.seed}/contention"))
        if "late_hub" in self.plan.distance:
            newcomers.check_late_hub(federation, Random(f"{self.plan.seed}/late hub"), self._note)
        elif "interrupted_join" in self.plan.distance:
            self._check_interrupted_join()
        elif "missed_restore" in self.plan.distance and len(federation.deciders) >= 3:
            missed_restore.check(federation, Random(f"{self.plan.seed}/missed restore"), self._note)
            self._await_whole()
            self._check_replicas()
        elif len(federation.hubs) == 1:
            self._check_lone_disk(federation.hubs[0])

    # waiting

    def _await_running(self, hosts: Sequence[Host]) -> None:
        """Also wait for the end of connections that were dropped in silence: until then, hosts are not connected."""
        federation = self.federation
        hosts = [host for host in hosts if host in federation.hubs or host.will_run]

        def are_running() -> bool:
            for hub in federation.hubs:
                if hub.refusal and self.trouble.lost_data and hub in hosts:  # the error tells operators to do this
                    self._note(f"{hub.name} starts with an empty disk, after: {hub.refusal}")
                    hub.refusal = ""
                    hub.kill()
                    hub.wipe()
                    hub.start()
            is_cut = federation.now_s < self.trouble.cut_until_s
            return not is_cut and all(host.is_running for host in hosts if host not in federation.pods)

        if not federation.wait(are_running, 90):
            late = [(host.name, getattr(host, "refusal", "")) for host in hosts if not host.is_running]
            raise Violation("liveness", f"{late} do not run")

    def _await_whole(self) -> None:
        federation = self.federation
        settings, names = self.plan.settings, {hub.name for hub in federation.deciders}
        least = min(len(names), settings.get(f"{self.plan.engine}.voters_max", len(names)))

        def are_enough(voters: set[str]) -> bool:
            has_domains = len({hub.zone or hub.region for hub in federation.deciders}) >= 3
            return federation.survives_each_domain(voters) if has_domains else len(voters) >= least

        def is_ready(hub: NodeHost) -> bool:
            return hub.is_running and hub.look(lambda node: node.ready())

        def is_whole() -> bool:
            views = [hub.voters() for hub in federation.deciders]
            return (
                all(map(is_ready, federation.hubs))
                and all(view == views[0] and view <= names and are_enough(view) for view in views)
                and not any(hub.stack().forgetful() for hub in federation.deciders)
            )

        if not federation.wait(is_whole, WHOLE_S, 0.5):
            views = {hub.name: sorted(hub.voters()) for hub in federation.deciders}
            late = [hub.name for hub in federation.hubs if not is_ready(hub)]
            raise Violation("voters", f"after {WHOLE_S} s, {late} are not ready, and the voters are {views}")
        federation.world.run(2)

    # checks

    def _check_progress(self, core: Sequence[NodeHost], hosts: Sequence[Host]) -> bool:
        """Return False if operations stall as the manual allows: the core is no quorum, or its leader has a fault."""
        self.federation.wait(lambda: liveness.have_joined(core), liveness.WITHIN_S)
        self._note("each operation must succeed")
        is_whole = len(core) == len(self.federation.deciders)
        was_quorum = is_whole or liveness.has_quorum(self.federation, core)
        stalls = liveness.stalls(self.federation, hosts)
        is_quorum = is_whole or liveness.has_quorum(self.federation, core)
        if stalls and is_quorum and not was_quorum:  # its time begins once it is a quorum
            stalls = liveness.stalls(self.federation, hosts)
        if stalls and is_quorum and not liveness.is_led_from_outside(self.federation, core):
            views = {hub.name: sorted(hub.voters()) for hub in core}
            raise Violation("liveness", "\n  ".join([f"with the voters {views}:", *stalls]))
        self.federation.is_busy = False
        return not stalls

    def _check_goodput(self) -> None:
        federation, rng = self.federation, Random(f"{self.plan.seed}/goodput")
        clients = [federation.client(f"loaded-{number}", [rng.choice(federation.entries)]) for number in range(2)]
        self._await_running(clients)
        self._note("a service is overloaded")
        goodput.check(federation, [*clients, rng.choice(federation.entries)], rng)

    def _check_slow_pool(self) -> None:
        federation, rng = self.federation, Random(f"{self.plan.seed}/slow pool")
        hubs = [rng.choice(federation.entries) for _ in range(2)]
        clients = [federation.client("holder", hubs[:1]), federation.client("importer", [rng.choice(hubs)])]
        self._await_running(clients)
        self._note("the pool becomes slow")
        slow_pool.check(federation, clients, rng)

    def _check_order(self) -> None:
        federation, rng = self.federation, Random(f"{self.plan.seed}/order")
        hubs = [rng.choice(federation.deciders)]
        caller, server = federation.client("caller", hubs), federation.client("server", hubs)
        self._await_running([caller, server])
        self._note("small frames follow large ones")
        order.check(federation, caller, server, rng)

    def _check_interrupted_join(self) -> None:
        federation, rng = self.federation, Random(f"{self.plan.seed}/interrupted join")
        join = InterruptedJoin(federation, rng, self._note)
        if rng.random() < 0.5:
            self._check_restore()
        join.play()
        self._await_whole()
        self._check_progress(federation.deciders, federation.deciders)

    def _check_doctor(self, hubs: Sequence[NodeHost], dead: Any, decides: bool) -> None:
        federation = self.federation

        def complaints() -> list[str]:
            found = []
            running = {hub.name for hub in hubs if hub not in federation.deciders or hub.stack() is not None}
            for hub in hubs:
                findings = hub.look(_faults)
                for each in findings:
                    is_alive = each.kind in ("dead_hub", "dead_node", "missing_hub") and each.where in running
                    if is_alive or (decides and (each.kind, each.where) == ("no_quorum", federation.pool)):
                        found.append(f"{hub.name} says: {each.what}")
                    if each.kind in ("partition", "link_down", "one_way_link") and not self.trouble.active:
                        found.append(f"{hub.name} says, although the network is mended: {each.what}")
                    if each.kind not in KINDS:
                        found.append(f"{hub.name} has no advice for: {each.what}")
                    if each.kind == "mtu_black_hole":
                        found.append(f"{hub.name} says, although no link has that fault: {each.what}")
                said = " ".join(f"{each.where} {each.what}" for each in findings)
                found += [f"{hub.name} does not name {name}" for name in dead if name not in said]
                gauges = hub.look(lambda node: node.counters()).items()
                alerted = {dict(key[1])["hub"] for key, value in gauges if key[0] == "mpreg_hub_missing" and value}
                away = {each.where for each in findings if each.kind in ("dead_hub", "missing_hub")}
                found += [f"{hub.name} has no metric for {name}" for name in away - alerted]
                if not decides and not findings and not liveness.has_quorum(federation, hubs):
                    found.append(f"{hub.name} finds nothing, but its pool does not decide")
            return found

        if not federation.wait(lambda: not complaints(), NOTICE_S, 1):
            raise Violation("doctor", "; ".join(complaints()))

    def _check_tolerance(self) -> None:
        """The loss of a voter costs the quorum if, and only if, the pool has none to spare."""
        federation = self.federation
        hub, asked = federation.deciders[-1], federation.hubs[-1]

        def complaint() -> str:
            view = federation.call(asked, lambda node: node.feature("operations").tolerance())
            voters = hub.voters()
            most, least = (len(voters) - 1) // 2, len(voters) - federation.quorum_of(len(voters))  # by engine
            spare = hub.look(lambda node: node.counters())[
                "mpreg_failures_tolerated", (("domain", "node"), ("pool", federation.pool))
            ]
            fatal = {it.name for it in view.losses if it.domain == "node" and federation.pool in it.pools}
            is_right = least <= spare <= most and (len(voters) == 1 or (voters <= fatal) == (spare == 0))
            return "" if is_right and not view.unchecked else f"{sorted(voters)} tolerate {spare:g}, and {view}"

        if not federation.wait(lambda: not complaint(), NOTICE_S, 2):
            raise Violation("doctor", complaint())

    def _keys_at(self, hub: NodeHost) -> dict[str, Any]:
        """Without those that expire, and mpreg's own."""
        entries = hub.look(lambda node: list(node.state.iterate(scope=self.federation.scope)[0]))
        return {it.key: it.value for it in entries if it.expires is None and not it.key.startswith("mpreg.")}

    def _require_keys(self, check: str, expected: Callable[[], dict[str, Any]]) -> None:
        def differences() -> list[str]:
            wanted, held = expected(), {hub.name: self._keys_at(hub) for hub in self.federation.entries}
            return [
                f"{key} is {keys.get(key)!r:.200} at {name}, not {wanted.get(key)!r:.200}"
                for name, keys in held.items()
                for key in sorted(keys.keys() | wanted.keys())
                if keys.get(key) != wanted.get(key)
            ]

        if not self.federation.wait(lambda: not differences(), 60, 2):
            raise Violation(check, "; ".join(differences()[:5]))

    def _check_replicas(self) -> None:
        self._require_keys("replicas", lambda: self._keys_at(self.federation.entries[0]))

    def _check_restore(self) -> None:
        """The workloads' checks follow, so they hold the restored keys and jobs against the history."""
        federation, rng = self.federation, self._rng
        file, hub = federation.folder / "backup", rng.choice(federation.deciders)
        for host in federation.hosts:
            host.run(None)
        federation.world.run(10)
        keys = self._keys_at(hub)
        back_up(hub, file)
        if rng.random() < 0.6:
            self._note("all disks are lost")
            self.trouble.lost_registrations = True
            for each in (nodes := [*federation.hubs, *federation.leaves]):
                each.kill()
                each.wipe()
            for each in nodes:
                each.start()
            self._await_whole()
        for key in ("stray", *rng.sample(sorted(keys), min(3, len(keys)))):
            with suppress(MpregError):
                federation.call(hub, lambda node, key=key: node.state.put(key, 1, scope=federation.scope))
        self._note("the backup is restored")
        federation.outdated_bytes = sum(len(it.value) for it in hub.stack().consensus.machine.decided())
        restorer, intended = rng.choice(federation.deciders), Backup(file, keys)
        is_restored = "two_restores" in self.plan.distance and self._check_two_restores(hub, intended) is intended
        if not is_restored and (failure := restore(restorer, file)):
            raise Violation("restore", failure)
        self._require_keys("restore", lambda: keys)

    def _check_two_restores(self, hub: NodeHost, intended: Backup) -> Backup:
        """The other backup is of the keys that the hub has now. Return the one that the pool ends with."""
        back_up(hub, file := self.federation.folder / "other.backup")
        backups = intended, Backup(file, self._keys_at(hub))
        last = restore_both(self.federation, backups, self._keys_at, self._two_restores_rng, self._note)
        self._require_keys("restore", lambda: last.keys)
        return last

    def _check_breakers(self) -> None:
        for hub in (it for it in self.federation.hubs if it.api is not None):
            breakers = hub.breakers()
            services = breakers.services.values()
            tripped = {it for health in services for it in health.backends.values() if it.state != "closed"}
            if ({*breakers.tripped()}, {*breakers.failing()}) != (tripped, {it.name for it in services if it.failing}):
                raise Violation("tables", f"the indexes of the circuit breakers at {hub.name} differ from a scan")

    def _check_deadlines(self) -> None:
        """From now on, each second: no part is due before its node's next deadline, as if it had not reported that."""
        for hub in (it for it in self.federation.hubs if it.is_running):
            core = hub.api._driver.core.itself
            next_ns = core.next_deadline()
            for part in core._timers._parts if next_ns > core.state.now_ns else ():
                if part.due_ns < next_ns:
                    raise Violation("timers", f"{hub.name} does not know the deadline of {type(part).__name__}")
        self.federation.world.later(1, self._check_deadlines)

    def _check_tables(self) -> None:
        self._note("the pods are forgotten")
        nodes = [*self.federation.hubs, *self.federation.leaves]
        for _ in range(3):  # a hub's summary is forgotten after the member
            self.federation.world.run(FORGOTTEN_S + CLEANUP_S)
            kept = dict.fromkeys(found for node in nodes for found in tables.mentions(node.api, POD, GROWING))
            findings = [each.kind for node in nodes for each in node.look(lambda api: api.findings())]
            if not kept or "no_quorum" in findings:  # a pool without a quorum forgets no voter
                return
        raise Violation("tables", "\n  ".join(["pods are gone and forgotten, but", *kept]))

    def _check_lone_disk(self, hub: NodeHost) -> None:
        """A hub without peers cannot get back what its disk has lost, but it says so."""
        federation, keys = self.federation, self._keys_at(hub)
        hub.stop()
        federation.wait(lambda: not hub.is_alive, 60)
        shorten(hub.folder, self._rng)
        hub.start()
        federation.world.run(10)
        if not hub.refusal and self._keys_at(hub).keys() != keys.keys() and not hub.look(_faults):
            raise Violation("disk", f"{hub.name} lost keys with the end of its journals, and `doctor` finds nothing")


def _faults(node: Any) -> list[Any]:
    """Return the findings without those about jobs, which workloads cause all the time."""
    about_jobs = "dead_letters", "queue_without_worker", "binding_stalled"
    return [each for each in node.findings() if each.kind not in about_jobs]
