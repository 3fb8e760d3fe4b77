"""The parts of `prefix_comparison.py`: its workloads, its routers, and the programs that serve and call."""
