"""What nodes report, and the health, metrics and dashboard views that follow from it."""
