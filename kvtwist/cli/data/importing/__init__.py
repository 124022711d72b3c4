"""``kvcli import``: reads JSON and tables into rows, makes records of them, and writes those."""
