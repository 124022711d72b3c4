"""The commands for backups and data directories."""
