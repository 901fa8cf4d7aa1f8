apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "roost.name" . }}
  {{- include "roost.metadata" . | nindent 2 }}
data:
  roost.yaml: |
    {{- include "roost.config" . | nindent 4 }}
