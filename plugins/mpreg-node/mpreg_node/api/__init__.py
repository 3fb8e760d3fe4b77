"""A node inside a program: `mpreg_node.Node`, and the view of it that services get."""
