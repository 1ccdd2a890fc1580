"""The asyncio client's requests. `meteora.client._generated` holds the generated blocking versions."""
