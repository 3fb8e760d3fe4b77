"""Wire formats between nodes only: channel numbers, seals, Bloom filters, hub summaries and directory rows."""
