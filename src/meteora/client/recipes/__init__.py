"""Watches, leases, locks and what is built on them, on asyncio. `blocking` runs them in a thread."""
