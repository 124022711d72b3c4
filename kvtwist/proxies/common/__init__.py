"""What ``twistd kvredis`` and ``twistd kvhttp`` share: all but their protocols."""
