"""How the gateway finds a request's service. `mpreg_core/contracts/gateway_route.py` has the contract.

`table.py` runs the configured routes, and `bodies.py` reads the bodies that they ask for.
`built_in.py` has `host` and `path`.
"""
