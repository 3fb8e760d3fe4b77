"""`mpreg simulate --trace`: replays recorded requests against simulated instances.

`setup.py` describes the instances, and `reader.py` turns a file into the requests of `model.py`. `replay.py` sends
them through real nodes, `ideal.py` through one central queue, and `report.py` compares the results.
"""
