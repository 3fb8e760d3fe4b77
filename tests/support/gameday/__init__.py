"""The game day: a federation of `mpreg init` in network namespaces, its workload, and the faults to play."""
