apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "roost.name" . }}
  {{- include "roost.metadata" . | nindent 2 }}
  annotations: {{ toJson .Values.serviceAccount.annotations }}
