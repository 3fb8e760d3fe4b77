"""What all carriers of a call share: its states, and its search for room. These modules are pure."""
