"""A cluster of Kubernetes: the real API server and controllers, and stand-ins for what runs on its machines."""
