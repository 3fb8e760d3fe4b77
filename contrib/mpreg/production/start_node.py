"""`python -m mpreg.production.start_node`: `mpreg run` under the deployment guide's name, with the same flags."""

from mpreg_cli.program.lazy_command import single
from mpreg_cli.run.run import command


def main() -> None:
    """Start a node."""
    single(command)()


if __name__ == "__main__":
    main()
