"""HTTP/1.1: parsing, the changes to a request, and the exchange of bytes with an instance."""
