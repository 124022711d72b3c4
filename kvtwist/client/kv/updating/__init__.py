"""`update` and `update_many`: read, call a function of the program, and commit."""
