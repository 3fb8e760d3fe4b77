"""The swarm simulation: each seed draws a federation, a workload, faults and what operators do, and checks them.

Nodes and clients are the real ones, from the configuration down to the TCP transport and the write-ahead log. Only the
operating system is simulated. Each seed leaves a random subset of everything out, so that rare combinations come up
(Groce et al. 2012, "Swarm Testing"). Liveness is checked as in TigerBeetle's VOPR: the faults of a minority stay.

`run.py` has the phases of a run; read it first. `README.md` says how to use and extend it.
"""
