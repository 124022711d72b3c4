"""What ``twistd kvnode`` and the proxies share as programs: options, log and process."""
