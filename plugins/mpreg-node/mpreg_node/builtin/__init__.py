"""The node's built-in plugins: their entry points and async APIs. `plugins.block` can switch each one off.

The state machine of each is in the folder of the same name in `features/`.
"""
