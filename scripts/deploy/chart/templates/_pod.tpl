{{/* Settings shared by the nodes and the rollout controller. */}}
{{- define "roost.podSettings" -}}
# Roost would mistake the environment variables of the roost-client Service for settings.
enableServiceLinks: false
securityContext: {{ toJson .Values.podSecurityContext }}
imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
priorityClassName: {{ quote .Values.priorityClassName }}
nodeSelector: {{ toJson .Values.nodeSelector }}
tolerations: {{ toJson .Values.tolerations }}
{{- end }}

{{- define "roost.containerSettings" -}}
{{- $repository := required "set image.repository to where you have pushed Roost's image" .Values.image.repository -}}
image: "{{ $repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
{{- end }}

{{/* With --reuse-values, Helm leaves out the defaults that the installed chart lacks. So these values may be missing. */}}
{{- define "roost.hasRollout" -}}
{{ if dig "rollout" "enabled" true .Values.AsMap }}yes{{ end }}
{{- end }}

{{- define "roost.milvusConfigMap" -}}
{{ dig "milvus" "configMap" "" .Values.AsMap }}
{{- end }}

{{/* Kubernetes deletes all surplus pods at once, whatever the disruption budget. A removed member is not ready. */}}
{{- define "roost.checkScaling" -}}
{{- $name := include "roost.name" . }}
{{- $present := lookup "apps/v1" "StatefulSet" .Release.Namespace $name | dig "spec" "replicas" 0 }}
{{- range untilStep (int .Values.replicas) (int $present) 1 }}
{{- $pod := printf "%s-%d" $name . }}
{{- range lookup "v1" "Pod" $.Release.Namespace $pod | dig "status" "conditions" list }}
{{- if and (eq .type "Ready") (eq .status "True") }}
{{- fail (printf "replicas: %s still serves. Run `roostctl member remove` for it, and wait until it is not ready" $pod) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
