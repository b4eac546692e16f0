"""What the broker and the streams layer both build on. Each outside resource has one owner here."""
