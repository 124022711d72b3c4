"""``kvcli queue``: looks at queues, and repairs them."""
