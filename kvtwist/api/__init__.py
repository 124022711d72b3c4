"""What the client's methods take and return. `kvtwist.client` exports it."""
