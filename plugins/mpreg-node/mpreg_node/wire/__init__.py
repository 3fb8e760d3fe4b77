"""What only nodes exchange: numbers of channels, seals, filters, summaries of hubs. The client has the frames."""
