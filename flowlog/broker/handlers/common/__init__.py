"""Shared code of the API handlers, such as a request's context, parked requests and quotas."""
