"""Runs the client without a Twisted reactor: on an asyncio loop, or on a thread of its own."""
