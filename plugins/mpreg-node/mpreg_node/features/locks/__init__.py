"""Locks and leaders: linearizable keys that programs take in their turn, and that end with their holder."""
