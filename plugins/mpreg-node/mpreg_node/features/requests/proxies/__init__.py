"""Requests whose bytes a proxy carries, such as the gateway. The node schedules them, and the proxy connects.

1. `proxies.py` admits an ordinary request without a payload. Its attempts go to `calls.py`, and not to a handler.
2. An attempt needs a `Ticket`, which names an endpoint. The node issues one for an instance of its own (`picks.py`).
   `tickets.py` has those of other hubs, which it fetches ahead. At those hubs, `issuer.py` answers.
3. If all nodes share an instance's limit, the attempt sends a claim instead. That is an ordinary request at each hub,
   whose attempt becomes a lease (`leases.py`). The proxy's node may keep the slot for its next request (`loans.py`).
4. The proxy reports the response. `attempts.py` keeps the accounts here, and `reports.py` tells the other hubs.

`docs/decisions/0022-one-scheduler.md` says why it is so.
"""
