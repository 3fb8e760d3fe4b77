"""`mpreg serve`, and the supervision of the server that it starts."""
