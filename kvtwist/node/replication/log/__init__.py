"""A replica's log: what may enter it, who waits for it, and how it is stored and compacted."""
