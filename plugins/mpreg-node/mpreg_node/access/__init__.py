"""Authorization: the grants of roles, the decision, and its enforcement for one caller. All of it is pure."""
