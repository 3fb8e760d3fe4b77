"""`mpreg join`: a new host gets its certificate and its configuration from a global hub."""
