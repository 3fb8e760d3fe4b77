"""An HTTP gateway to registered applications. A request passes these modules:

1. `server.py` accepts the connection, and `http1.py` parses the request.
2. `access.py` authenticates it, and `rewrite.py` finds its service and makes the head for the application.
3. The node's `LoadBalancer` picks a backend. If that is another hub, `tickets.py` gets its pick.
4. `upstreams.py` connects to the instance: directly (`dialer.py`), or through its hub (`tunnels.py`).
5. `exchange.py` streams the request and the response. `proxy.py` retries, and `attempt.py` reports to the breakers.
"""

__version__ = "0.5.0"
