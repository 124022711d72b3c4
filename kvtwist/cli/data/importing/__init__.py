"""``kvcli import``: reads each format into rows, makes records of them, and writes those."""
