"""The table of checks, and their runner."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import Any

import msgspec
from msgspec import Struct

from mpreg_core import ConfigError, Family, GatewayRouteSpec, MergePolicySpec
from mpreg_core.errors import in_words, place_of
from mpreg_node.config.decode import field_types
from mpreg_node.config.quantities import with_plain_numbers
from mpreg_testkit.conformance import balancer_checks as balancer
from mpreg_testkit.conformance import consensus_checks as consensus
from mpreg_testkit.conformance import detector_checks as detector
from mpreg_testkit.conformance import gossip_checks as gossip
from mpreg_testkit.conformance import handover_checks as handover
from mpreg_testkit.conformance import machine_checks as machine
from mpreg_testkit.conformance import outside_checks as outside
from mpreg_testkit.conformance import router_checks as router
from mpreg_testkit.conformance import takeover_checks as takeover
from mpreg_testkit.conformance import transport_checks as transport
from mpreg_testkit.conformance.gateway_route_checks import ROUTE_CHECKS, RouteSubject
from mpreg_testkit.conformance.join_figures import join_figures
from mpreg_testkit.conformance.merge_checks import check_merge_policy
from mpreg_testkit.conformance.report import Finding, NoPoolError, NotApplicableError, NotConformingError, Report
from mpreg_testkit.conformance.spec_lookup import Checked, command_for, name_of
from mpreg_testkit.conformance.stand_ins import NoOptions
from mpreg_testkit.conformance.subject import Subject
from mpreg_testkit.conformance.thin_link import SETTING
from mpreg_testkit.conformance.transport_figures import transport_figures

SEEDS, DEEP_SEEDS = (1, 2), tuple(range(1, 11))
MACHINES: tuple[Family, ...] = ("failure_detector", "gossip", "consensus", "routing")


@dataclass(frozen=True, slots=True)
class Check:
    """One property: `run` returns if the strategy has it, and raises `NotConformingError` if it has not."""

    name: str
    families: tuple[Family, ...]
    run: Callable[[Any], None]

    @property
    def says(self) -> str:
        """The first line of the check's docstring."""
        return (self.run.__doc__ or "").partition("\n")[0]


def _checks(
    families: tuple[Family, ...], *runs: Callable[[Any], None], **named: Callable[[Subject], None]
) -> list[Check]:
    """Checks named after their functions."""
    return [Check(run.__name__.replace("_", " "), families, run) for run in runs] + [
        Check(name.replace("_", " "), families, run) for name, run in named.items()
    ]


CHECKS: Sequence[Check] = (
    *_checks(
        MACHINES,
        machine.a_pool_forms,
        machine.purity,
        machine.determinism,
        machine.no_errors,
        machine.effects,
        machine.wire,
        machine.deadlines,
        machine.hostile_input,
        machine.options,
        machine.churn,
        machine.snapshot,
    ),
    *_checks(("failure_detector", "gossip", "routing"), machine.a_long_life, takeover.a_strategy_hands_over),
    *_checks(
        ("failure_detector",),
        detector.crash_is_found,
        detector.nobody_is_accused,
        detector.round_trips_are_true,
        detector.an_absence_convicts_nobody,
        detector.those_who_left_are_forgotten,
        detector.a_pause_convicts_nobody,
        detector.the_dead_come_back,
    ),
    *_checks(
        ("gossip",),
        gossip.items_reach_all,
        gossip.messages_come_once,
        gossip.messages_survive_loss,
        gossip.a_late_joiner_catches_up,
        gossip.gaps_are_closed,
        gossip.large_items_pass,
        gossip.many_items_pass,
        gossip.redundancy_is_bounded,
    ),
    *_checks(
        ("consensus",),
        consensus.proposals_are_decided,
        consensus.one_truth,
        consensus.decisions_are_ordered,
        consensus.compare_and_set,
        consensus.reads_are_fresh,
        consensus.a_time_out_is_told,
        consensus.crashes_change_nothing,
        consensus.a_minority_decides_nothing,
        consensus.a_restart_of_all_forgets_nothing,
        consensus.a_new_beginning_is_later,
        handover.an_engine_hands_over,
        outside.stale_answers_change_nothing,
        outside.hostile_answers,
        outside.silence_is_told,
    ),
    *_checks(
        ("routing",),
        router.hops_make_sense,
        router.members_are_reached,
        router.requests_arrive,
        router.what_is_gone_is_not_taken,
    ),
    *_checks(
        ("balancer",),
        balancer.choices_are_candidates,
        balancer.ranks_are_numbers,
        balancer.inputs_stay_unchanged,
        balancer.idle_instances_get_work,
        balancer.shares_are_followed,
        balancer.calls_are_observed,
        balancer.memory_is_bounded,
        balancer.purity,
        machine.determinism,
        machine.options,
    ),
    *_checks(
        ("transport",),
        streams_keep_order=transport.streams_keep_order,
        writing_at_once_keeps_order=transport.writing_at_once_keeps_order,
        datagrams_arrive=transport.datagrams_arrive,
        large_frames=transport.large_frames_pass_larger_do_not,
        nobody_there_is_told=transport.nobody_there_is_told,
        a_peer_returns=transport.a_peer_that_returns_is_reached,
        a_source_is_the_sender=transport.a_source_is_the_sender,
        close_frees_the_ports=transport.close_frees_the_ports,
        a_taken_port_is_told=transport.a_taken_port_is_told,
        a_slow_peer=transport.a_slow_peer_is_waited_for,
        garbage_is_dropped=transport.garbage_is_dropped,
    ),
)
"""Every check, in the order in which they are played."""

FIGURES = {"consensus": join_figures, "gossip": join_figures, "transport": transport_figures}

OF_ROUTES: Sequence[Check] = _checks((), *ROUTE_CHECKS)


def check_strategy(
    spec: Checked,
    options: Struct | dict[str, Any] | None = None,
    *,
    deep: bool = False,
    only: Sequence[str] = (),
    name: str = "",
    thin_link: bool = False,
) -> Report:
    """Play the checks of its family on a strategy or gateway route, or the laws on a merge policy.

    Raises `ConfigError` for options that it does not take.

    `deep` plays more seeds; `only` names checks to play. `name` is `module:SPEC` for runs in other processes, found
    by itself where the spec lies in its plugin's module. `thin_link` adds the report's `figures`.
    """
    if isinstance(spec, MergePolicySpec):
        return check_merge_policy(spec, name=name)
    made = options_of(spec, options)
    if isinstance(spec, GatewayRouteSpec):
        route = RouteSubject(spec, made if spec.options else None, SEEDS[0])
        findings = [_played(it, route) for it in OF_ROUTES if not only or it.name in only]
        return Report(spec.name, "gateway_route", command_for(name or name_of(spec), made), findings)
    subject = Subject(spec, made, DEEP_SEEDS if deep else SEEDS, deep, name or name_of(spec))
    report = Report(spec.name, spec.family, command_for(subject.name, made, deep=deep))
    first = ""  # the check that found that no pool forms
    for check in CHECKS:
        if spec.family in check.families and (not only or check.name in only):
            try:
                finding = _played(check, subject)
            except NoPoolError as error:
                finding = Finding(check.name, check.says, "failed", str(error))
                if first:
                    finding = Finding(check.name, check.says, "skipped", f"no pool forms: see {first!r}")
                first = first or check.name
            report.findings.append(finding)
    return _with_figures(report, subject) if thin_link else report


def _with_figures(report: Report, subject: Subject) -> Report:
    if subject.family not in FIGURES:
        return replace(report, thin_link="not measured: this family transfers no bulk")
    try:
        return replace(report, figures=tuple(FIGURES[subject.family](subject)), thin_link=SETTING)
    except (NotApplicableError, NotConformingError) as reason:
        return replace(report, thin_link=f"not measured: {reason}")
    except Exception as error:
        cause = transport.first_of(error)
        return replace(report, thin_link=f"not measured: {in_words(cause)} ({place_of(cause)})")


def options_of(spec: Checked, options: Struct | dict[str, Any] | None) -> Struct:
    """The options as the strategy takes them. Raises `ConfigError`."""
    if isinstance(options, Struct):
        return options
    if isinstance(spec, MergePolicySpec) or spec.options is None:
        if options:
            owner = "a merge policy" if isinstance(spec, MergePolicySpec) else spec.name
            raise ConfigError(f"{owner} has no options, got {', '.join(options)}", where="options")
        return NoOptions()
    try:
        made: Struct = msgspec.convert(
            with_plain_numbers(field_types(spec.options), options or {}), spec.options, strict=False
        )
    except (msgspec.ValidationError, ValueError) as error:
        raise ConfigError(str(error), where=f"options of {spec.name}") from error
    return made


def _played(check: Check, subject: Subject | RouteSubject) -> Finding:
    """Raises `NoPoolError`: the cause is told once for all checks."""
    try:
        check.run(subject)
    except NoPoolError:
        raise
    except NotConformingError as error:
        return Finding(check.name, check.says, "failed", str(error))
    except NotApplicableError as reason:
        return Finding(check.name, check.says, "skipped", str(reason))
    except Exception as error:  # a machine that cannot even be used is a finding, too
        return Finding(check.name, check.says, "failed", f"{in_words(error)} ({place_of(error)})")
    return Finding(check.name, check.says, "passed")
