"""The commands `security`, `token`, `auth`, `keys` and `tls`, and the files that they manage."""
