"""The entry point of `mpreg`, and of `python -m mpreg_cli`."""

import signal


def main() -> None:
    """Run the command line. Ctrl-C during its imports ends it as quietly as it does later."""
    try:
        from mpreg_cli.program.main import run

        run()
    except KeyboardInterrupt:
        raise SystemExit(128 + signal.SIGINT) from None


if __name__ == "__main__":
    main()
