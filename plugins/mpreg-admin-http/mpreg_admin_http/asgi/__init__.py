"""The ASGI application: everything that a request passes between the server and its handler. `app` comes first."""
