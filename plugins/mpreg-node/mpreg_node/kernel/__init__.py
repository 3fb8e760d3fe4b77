"""The kernel: a node as a pure machine, without features. To learn how it works, read the files in this order.

1. `parts`, `actions`: what a node is made from, and what it asks its driver to do.
2. `table`, `hearsay`: the members of a pool, which of two records of a member wins, and how much others are believed.
3. `without_pools`, `state`: what all parts of a node share.
4. `hosted`, `pool_stack`, `pools`: a strategy's machine at work, a pool with its four machines, all pools of a node.
5. `kernel`: one step of a node. `intake` takes frames, `topics` takes gossip items, `timers` calls parts in time.
6. `uplink`, `joining`, `admission`: the hub above a node, how a node finds one, and how a hub takes a node in.
   `overcommit`: how many it takes.
7. `feature`: how features (`features/`) take part. Read the other files when you need them.
"""
