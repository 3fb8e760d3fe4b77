"""Requests, from their arrival at a node to their end. `docs/decisions/0022-one-scheduler.md` says why it is so.

1. A program, a client, a proxy or the previous hop makes a `PendingRequest` (`lifecycle/request_state.py`).
   `lifecycle/requests.py` admits it, within the bounds of `lifecycle/admission.py`.
2. `routing/locator.py` lists its candidates, from a plan of `routing/planner.py`. `balancing/` asks the balancer.
3. `capacity/scheduler.py` decides: the request starts at a candidate, waits in `capacity/service_queue.py` for a slot
   of any `capacity/limiter.py`, or is refused. Without a route, it may wait in `routing/route_waits.py`.
4. `lifecycle/dispatcher.py` begins the attempt: at a local instance, at the next hop, over a shortcut, or through a
   proxy (`proxies/`). Each further node begins at step 1.
5. A stream stays in flight once its instance has accepted it, and `streams/relay.py` passes its parts on.
6. The attempt ends (`lifecycle/attempt.py`). It frees its slot, and `health/breakers.py` gets its result.
   After a failure that is safe to retry, the request returns to step 2.
7. `lifecycle/replies.py` delivers the reply.
"""
