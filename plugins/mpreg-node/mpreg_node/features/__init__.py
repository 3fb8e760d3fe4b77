"""What a node does beside being a member. A large feature has a folder, and a small one has a file."""
