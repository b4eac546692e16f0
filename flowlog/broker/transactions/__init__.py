"""The transaction coordinator. Start with `coordinator`, which follows one transaction."""
