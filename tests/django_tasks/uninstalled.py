"""A new app's tasks, in a worker whose INSTALLED_APPS is older than its files."""

raise RuntimeError("the model is not in an application in INSTALLED_APPS")
