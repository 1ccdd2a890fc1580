"""Watches, leases, locks and higher-level recipes, written for asyncio. `blocking` runs them in a thread."""
