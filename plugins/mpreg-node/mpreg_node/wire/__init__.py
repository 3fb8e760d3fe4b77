"""Wire formats between nodes only: channel numbers, seals, Bloom filters, hub summaries. Frames are in the core."""
