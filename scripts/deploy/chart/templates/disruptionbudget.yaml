apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "roost.name" . }}
  {{- include "roost.metadata" . | nindent 2 }}
spec:
  maxUnavailable: 1
  {{- if eq (int .Values.replicas) 1 }}
  # Otherwise a single pod with a wrong template could never be evicted.
  unhealthyPodEvictionPolicy: AlwaysAllow
  {{- end }}
  selector:
    matchLabels:
      {{- include "roost.selector" . | nindent 6 }}
