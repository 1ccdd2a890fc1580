"""The log of releases up to 0.2.0: its format, its check and its migration."""
