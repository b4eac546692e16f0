"""What a user declares an app with: topics, streams, tables, joins and aggregates."""
