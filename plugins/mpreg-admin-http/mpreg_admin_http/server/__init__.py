"""The HTTP servers below the ASGI application: sockets, connections and their limits."""
