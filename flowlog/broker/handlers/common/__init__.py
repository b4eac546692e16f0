"""What several handlers share, such as a request's context, parked requests and quotas."""
