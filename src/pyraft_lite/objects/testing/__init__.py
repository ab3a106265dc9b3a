"""The test tools for replicated classes, which ``pyraft_lite.testing`` exports."""
