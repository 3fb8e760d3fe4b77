"""The contracts between the node and plugins: what a strategy receives, returns and promises.

Read in this order: `machine` (the shape of all strategies), `effects` (what they return), `members` and `events` (what
they speak of), then the one family you write: `failure_detector`, `gossip`, `consensus`, `router` or `transport`;
`strategy` last, for the spec that a plugin registers. `service` is for plugins that run beside a node.

For look-up: `command` (commands of plugins), `merge` (merge policies), `caller` (calls to registered applications),
`outside` (engines that delegate consensus) and `access` (roles).
"""
