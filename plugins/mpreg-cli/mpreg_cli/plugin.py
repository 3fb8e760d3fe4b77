"""The entry point: declares the commands. `mpreg --help` imports this module, so it imports no command."""

from collections.abc import Sequence

from mpreg_core import CommandSpec, hookimpl

LOOK, STATE, SERVE, OPERATE = "Look", "State and decisions", "Services and messages", "Operate"

COMMANDS = (
    CommandSpec("status", "Show a node, its pools and their strategies.", "mpreg_cli.status:command", LOOK),
    CommandSpec("health", "Show a node's health checks.", "mpreg_cli.health:command", LOOK),
    CommandSpec("top", "Show the whole federation on one live screen.", "mpreg_cli.top:command", LOOK),
    CommandSpec("doctor", "Say what is wrong anywhere, and what to do.", "mpreg_cli.doctor:command", LOOK),
    CommandSpec("members", "List the members of a node's pools.", "mpreg_cli.members:command", LOOK),
    CommandSpec("topology", "Draw the tree of hubs, members and clusters.", "mpreg_cli.topology:command", LOOK),
    CommandSpec("routes", "Show the way of a request, and why.", "mpreg_cli.routes:command", LOOK),
    CommandSpec("events", "List or follow what happens at a node.", "mpreg_cli.events:command", LOOK),
    CommandSpec("state", "Read, write, list and watch replicated keys.", "mpreg_cli.state:app", STATE),
    CommandSpec("propose", "Propose a value, and wait for the outcome.", "mpreg_cli.propose:command", STATE),
    CommandSpec("proposals", "List the latest proposals.", "mpreg_cli.proposals:command", STATE),
    CommandSpec("locks", "List the locks and leaders of programs.", "mpreg_cli.locks:command", STATE),
    CommandSpec("queues", "List the queues of programs, and how many jobs wait.", "mpreg_cli.queues:command", STATE),
    CommandSpec("vote", "Vote on a proposal.", "mpreg_cli.vote:command", STATE),
    CommandSpec("clusters", "Register, list and remove application clusters.", "mpreg_cli.clusters:app", SERVE),
    CommandSpec("services", "List services, their instances and their health.", "mpreg_cli.services:command", SERVE),
    CommandSpec("discover", "List who serves a service, best first.", "mpreg_cli.discover:command", SERVE),
    CommandSpec("request", "Ask a service.", "mpreg_cli.request:command", SERVE),
    CommandSpec("trace", "Show how long a request is at each hop.", "mpreg_cli.trace:command", SERVE),
    CommandSpec("serve", "Serve a service with a command.", "mpreg_cli.serve:command", SERVE),
    CommandSpec("publish", "Publish a message.", "mpreg_cli.publish:command", SERVE),
    CommandSpec("subscribe", "Print the messages whose topic matches.", "mpreg_cli.subscribe:command", SERVE),
    CommandSpec("drain", "Let a node take no new requests.", "mpreg_cli.drain:command", OPERATE),
    CommandSpec("resume", "Undo a drain.", "mpreg_cli.resume:command", OPERATE),
    CommandSpec("shutdown", "Drain a node, and stop it.", "mpreg_cli.shutdown:command", OPERATE),
    CommandSpec("rolling-update", "Update nodes one by one.", "mpreg_cli.rolling_update:command", OPERATE),
    CommandSpec("reload", "Have a node read its configuration again.", "mpreg_cli.reload:command", OPERATE),
    CommandSpec("config", "Show a node's configuration, and its sources.", "mpreg_cli.config:command", OPERATE),
    CommandSpec("strategy", "Change what a pool runs while it serves.", "mpreg_cli.strategy:app", OPERATE),
    CommandSpec("backup", "Copy the state of a pool to a file.", "mpreg_cli.backup:command", OPERATE),
    CommandSpec("restore", "Bring a pool back to a copy.", "mpreg_cli.restore:command", OPERATE),
    CommandSpec("recover", "Have a pool decide again that lost its voters.", "mpreg_cli.recover:command", OPERATE),
    CommandSpec("record", "Save what a node heard in its latest minutes.", "mpreg_cli.record:app", OPERATE),
    CommandSpec("network-test", "Test whether a node can be reached.", "mpreg_cli.network_test:command", OPERATE),
    CommandSpec("token", "Issue tokens for callers.", "mpreg_cli.token:app", OPERATE),
    CommandSpec("keys", "Make and change the keys of nodes.", "mpreg_cli.keys:app", OPERATE),
    CommandSpec("tls", "Make the certificates of nodes and clients.", "mpreg_cli.tls:app", OPERATE),
)


@hookimpl
def mpreg_commands() -> Sequence[CommandSpec]:
    """The commands that ask a running node, and those that make its certificates and tokens."""
    return COMMANDS
