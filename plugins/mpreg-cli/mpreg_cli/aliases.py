"""Deprecated import paths of the command line's modules. `mpreg_core.deprecation` explains the table."""

ALIASES = {
    "mpreg_cli.issuance": "mpreg_cli.operate.security.issuance",
    "mpreg_cli.program.waiting": "mpreg_cli.program.progress_bar",
}
