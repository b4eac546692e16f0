"""Administration: turn a request into validated controller records, or an error."""
