{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "roost.name" . }}
  {{- include "roost.metadata" . | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- include "roost.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{ port: 19530 }, { port: 22125 }, { port: 23125 }]
      from:
        - podSelector:
            matchLabels:
              {{- include "roost.selector" . | nindent 14 }}
    - ports: [{ port: 19530 }]
      from:
        - podSelector:
            matchLabels:
              {{- include "roost.rolloutSelector" . | nindent 14 }}
    - ports: [{ port: 19530 }]
      from: {{ .Values.networkPolicy.clients | default list | toJson }}
    {{- /* An empty `from` admits all, so omit each rule whose list is empty. */}}
    {{- with .Values.networkPolicy.milvus }}
    - ports: [{ port: 19530 }, { port: 22125 }]
      from: {{ toJson . }}
    {{- end }}
    {{- with .Values.networkPolicy.monitoring }}
    - ports: [{ port: 9091 }]
      from: {{ toJson . }}
    {{- end }}
{{- with .Values.networkPolicy.milvusRelease }}
{{- $milvus := dict "app.kubernetes.io/name" "milvus" "app.kubernetes.io/instance" . }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "roost.name" $ }}-milvus
  {{- include "roost.metadata" $ | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{ toJson $milvus }}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {{ toJson $milvus }}
        - podSelector:
            matchLabels:
              {{- include "roost.selector" $ | nindent 14 }}
    {{- with $.Values.networkPolicy.monitoring }}
    - ports: [{ port: 9091 }]
      from: {{ toJson . }}
    {{- end }}
{{- end }}
{{- end }}
