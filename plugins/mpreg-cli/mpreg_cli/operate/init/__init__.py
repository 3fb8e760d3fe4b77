"""`mpreg init`: reads an inventory, gives each host a role, and writes a directory for each."""
