"""The kernel: a node as a pure state machine, without features. Read the files in this order.

1. `bindings`, `actions`: the inputs from which a node is built, and the actions that it returns to its driver.
2. `member_table`, `record_trust`: the members of a pool, the merge rule of their records, and which records need proof.
3. `state`: the state that all parts of a node share. `context` is the part of it that a pool sees.
4. `strategy_runner`, `pool_stack`, `pools`: one strategy's machine, a pool with its four machines, all pools of a node.
5. `kernel`: one step of a node. `ingress` dispatches frames, `topics` gossip items, and `timers` deadlines.
6. `hierarchy/`: the parent hub (`uplink`), how a node finds one (`join`), and how a hub admits a node (`admission`).
   `known_hubs` and `host_names` supply the candidates, and `overcommit` limits a hub's children.
7. `feature`: the interface of the features in `features/`.

For look-up: `frames` and `events` (the kernel's own messages), `item_store` (a pool's gossip replica), `pool_keys`
(datagram authentication), `unverified_quota`, `migration` (changing a pool's strategy), `paths`, `core_errors`,
`throttle` and `journal` (the pure side of `storage/`).
"""
