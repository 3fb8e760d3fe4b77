"""The command line: `main` and one file per verb. Verbs import what they need when they run, so that help is quick."""

import mpreg_core.deprecation  # noqa: F401  # resolves the old names of these modules
