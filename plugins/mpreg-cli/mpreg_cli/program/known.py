"""The commands of mpreg's own distributions, in the order of help, and which distribution brings each."""

CLI, TESTKIT, RECORDER, ALL = "mpreg-cli", "mpreg-testkit", "mpreg-recorder", "mpreg"

KNOWN = {
    "run": CLI,
    "demo": ALL,
    "simulate": TESTKIT,
    "validate": CLI,
    "plugins": CLI,
    "plugins check": TESTKIT,
    "plugins new": TESTKIT,
    "plugins list": CLI,
    "plugins show": CLI,
    **dict.fromkeys(("status", "health", "top", "doctor", "members", "topology", "routes", "events"), CLI),
    **dict.fromkeys(("state", "propose", "proposals", "locks", "queues", "vote"), CLI),
    **dict.fromkeys(("instances", "clusters"), CLI),
    **dict.fromkeys(("services", "discover", "request", "trace", "serve", "publish", "subscribe"), CLI),
    **dict.fromkeys(("init", "invite", "join", "drain", "resume", "shutdown", "force-leave", "rolling-update"), CLI),
    **dict.fromkeys(("reload", "config", "strategy"), CLI),
    **dict.fromkeys(("backup", "restore", "recover"), CLI),
    "record": CLI,
    "replay": RECORDER,
    **dict.fromkeys(("network-test", "security", "token", "auth", "keys", "tls"), CLI),
}
"""Command -> distribution. Commands that are not here come after these."""

ELSEWHERE = {"swap": "strategy swap"}
"""A first guess -> the command."""

PLACES = {name: place for place, name in enumerate(KNOWN)}

BUILT_IN = ("run", "validate", "plugins", "plugins list", "plugins show")
"""These are there without any plugin."""
