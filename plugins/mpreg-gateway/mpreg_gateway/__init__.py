"""An HTTP gateway to registered applications. It only translates: HTTP into a request of its node, and back.

1. `server.py` accepts the connection, and `http/http1.py` parses the request.
2. A route of `routes/table.py` matches it, `access.py` authenticates it, and the route names its service.
   `http/rewrite.py` makes the head for the application.
3. `call.py` makes it a `ProxiedRequest`. The node queues, spills, holds and retries that, and names each instance.
4. `proxy.py` makes the attempt. `connections/upstreams.py` has a connection for it, or a tunnel to its hub.
5. `http/exchange.py` streams the request and the response, and `call.py` tells the node what the response means.
"""

__version__ = "0.6.0"
