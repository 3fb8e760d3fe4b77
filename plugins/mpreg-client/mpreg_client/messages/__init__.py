"""The subscriber's side of publish and subscribe."""
