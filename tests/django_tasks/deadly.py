"""A module whose import always kills its process."""

import os
import signal

os.kill(os.getpid(), signal.SIGKILL)
