"""Calls with parts: the layer below streams and bodies. `docs/decisions/0021-streams.md` says why it is so.

1. `caller.py` opens a call with an ordinary request that has `credit`. `server.py` starts its handler, and accepts it.
2. The request stays in flight as the path of the call (`runtime/call_path.py`). Hubs relay parts along it.
3. At each end, `channel.py` numbers the items, controls the flow and repairs losses, and `duplex.py` drives that.
4. If the path ends, the caller resumes the call with another request. The reply to the last one is the outcome.
"""
