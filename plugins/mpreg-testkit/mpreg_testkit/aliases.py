"""Deprecated import paths of the simulator and the conformance kit. `mpreg_core.deprecation` explains the table."""

ALIASES = {
    "mpreg_core.sim": "mpreg_testkit",
    "mpreg_core.testing": "mpreg_testkit",
    "mpreg_core.testing.pytest_plugin": "mpreg_testkit.pytest_plugin",
    "mpreg_core.testing:CHECKS": "mpreg_testkit.conformance.kit:CHECKS",
    "mpreg_core.testing:Check": "mpreg_testkit.conformance.kit:Check",
    "mpreg_core.testing:NotConformingError": "mpreg_testkit.conformance.report:NotConformingError",
}
