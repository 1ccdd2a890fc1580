"""The requests of the asyncio client. `meteora.client._generated` has their blocking twins."""
