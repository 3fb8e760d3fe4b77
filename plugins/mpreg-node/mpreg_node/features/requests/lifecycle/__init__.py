"""The life of a call at a node: its state, admission, attempts, retries and reply, and its frames."""
