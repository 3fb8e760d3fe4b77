"""`mpreg validate`: every problem of configuration files, with file, line and key path."""

from typing import Annotated

import typer

from mpreg_cli.program.exits import DONE, NO, say
from mpreg_cli.program.options import BackendOption, check_backend

SpecsOption = Annotated[list[str] | None, typer.Option("--plugins", metavar="SPEC", help="Like `mpreg run --plugins`.")]
SetsOption = Annotated[
    list[str] | None, typer.Option("--set", metavar="SECTION.KEY=VALUE", help="Like `mpreg run --set`.")
]


def command(
    files: Annotated[list[str], typer.Argument(metavar="FILE", help="Configuration files.")],
    specs: SpecsOption = None,
    sets: SetsOption = None,
    backend: BackendOption = "asyncio",
) -> None:
    """Check configuration files: show all that `mpreg run` would refuse, with file, line and key.

    Example: mpreg validate hub.yaml member.yaml
    """
    check_backend(backend)
    outcomes = [validate(file, tuple(specs or ()), tuple(sets or ()), backend) for file in files]
    raise SystemExit(DONE if all(outcomes) else NO)


def validate(file: str, specs: tuple[str, ...] = (), sets: tuple[str, ...] = (), backend: str = "asyncio") -> bool:
    """Check one file as `mpreg run` does before it binds a port, and say what is wrong; True if nothing is."""
    from mpreg_cli.operate.security.config_in_force import stored_record
    from mpreg_core import MpregError, StorageError
    from mpreg_node import ConfigProblems
    from mpreg_node.config.load import read_config
    from mpreg_node.plan import plan_of
    from mpreg_node.plugins.discovery import plugins_for
    from mpreg_node.storage.owner import check_owner

    problems: list[object] = []
    warnings: tuple[object, ...] = ()
    try:
        config, found = read_config(file, sets=sets)
        warnings = config.warnings
        plugins, missing = plugins_for(config)  # the rest of the file may have problems, too
        problems += [*found, *(f"{file}: {error}" for error in missing)]
        warnings = plan_of(config, plugins, specs, backend=backend, record=stored_record(config)).warnings
        try:
            check_owner(config)
        except StorageError as error:  # flags of `mpreg run` may still change the id, the tier and the region
            warnings += (f"{file}: `mpreg run` would refuse to start: {error}",)
    except ConfigProblems as error:
        problems += error.problems
    except MpregError as error:
        problems.append(f"{file}: {error}")
    said = dict.fromkeys(map(str, problems))
    for problem in said:
        say(problem)
    for warning in warnings:
        say(f"warning: {warning}")
    verdict = "valid" if not said else f"{len(said)} problem{'s' if len(said) > 1 else ''}"
    print(f"{file}: {verdict}")
    return not said
