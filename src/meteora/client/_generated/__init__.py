"""The blocking twins of the asyncio client. `make fix` generates them: never edit them."""
