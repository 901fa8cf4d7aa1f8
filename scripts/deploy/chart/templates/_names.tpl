{{/* Kubernetes adds 11 characters to the name of a StatefulSet, in a label of at most 63. */}}
{{- define "roost.name" -}}
{{- ternary .Release.Name (printf "%s-roost" .Release.Name) (contains "roost" .Release.Name) | trunc 52 | trimSuffix "-" -}}
{{- end }}

{{- define "roost.domain" -}}
{{ include "roost.name" . }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "roost.secretName" -}}
{{ .Values.existingSecret | default (include "roost.name" .) }}
{{- end }}

{{- define "roost.selector" -}}
app.kubernetes.io/name: roost
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "roost.rolloutSelector" -}}
app.kubernetes.io/name: roost-rollout
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "roost.metadata" -}}
namespace: {{ .Release.Namespace | quote }}
labels:
  {{- include "roost.selector" . | nindent 2 }}
  app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
  app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}
