apiVersion: v1
kind: Service
metadata:
  name: {{ include "roost.name" . }}
  {{- include "roost.metadata" . | nindent 2 }}
spec:
  clusterIP: None
  # No pod is ready before the pods have found each other.
  publishNotReadyAddresses: true
  selector:
    {{- include "roost.selector" . | nindent 4 }}
  ports:
    - { name: client, port: 19530 }
    - { name: internal, port: 22125 }
    - { name: peer, port: 23125 }
    - { name: http, port: 9091 }
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "roost.name" . }}-client
  {{- include "roost.metadata" . | nindent 2 }}
  annotations: {{ toJson .Values.service.annotations }}
spec:
  type: {{ .Values.service.type }}
  selector:
    {{- include "roost.selector" . | nindent 4 }}
  ports:
    - { name: client, port: 19530 }
