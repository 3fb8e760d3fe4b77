"""Streams and bodies as 0.3.0 has them: the caller polls a private service of the instance.

A peer of that release drops the `credit` of a request. So an instance that gets none polls, and says so in its reply.
For hubs, such a call ends with that reply.
"""
