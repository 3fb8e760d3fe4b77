"""The embedding API: `Node` runs a node inside a program, and `RunningNode` is what programs and services call."""
