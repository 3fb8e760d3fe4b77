"""Messages: who wants them, and how they get there, also over the loss of nodes."""
