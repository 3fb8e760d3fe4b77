"""`python -m mpreg.tools.network_test`: `mpreg network-test` under the deployment guide's name."""

from mpreg_cli.operate.network_test import command
from mpreg_cli.program.lazy_command import single


def main() -> None:
    """Test the way to a node."""
    single(command)()


if __name__ == "__main__":
    main()
