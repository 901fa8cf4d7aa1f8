apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "roost.name" . }}
  {{- include "roost.metadata" . | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "roost.selector" . | nindent 6 }}
