"""The frame format: the envelope and its codec, length-prefixed framing on streams, and bounded integers."""
