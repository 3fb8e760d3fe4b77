"""The credentials of a running federation: replicated security changes, certificate renewal, and join tokens."""
