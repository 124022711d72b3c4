"""The stores that kvtwist is compared with."""
