"""A Kubernetes cluster with the real API server and controllers, and fakes of the node components."""
