{{- $monitoring := .Values.monitoring }}
{{- $job := printf "%s/%s" .Release.Namespace (include "roost.name" .) }}
{{- $metadata := include "roost.metadata" . | fromYaml | merge (dict "name" (include "roost.name" .)) }}
{{- $forOperator := merge (deepCopy $metadata) (dict "labels" $monitoring.labels) }}

{{- if $monitoring.podMonitor.enabled }}
{{- $scheme := include "roost.scheme" (list . "http") }}
{{- $endpoint := dict "port" "http" "scheme" $scheme "interval" "15s" }}
{{- if and .Values.tls.existingSecret (eq $scheme "https") }}
{{- /* Prometheus connects to the pod IP, which is in no certificate. */}}
{{- $authority := dict "secret" (dict "name" .Values.tls.existingSecret "key" "ca.crt") }}
{{- $_ := set $endpoint "tlsConfig" (dict "ca" $authority "serverName" "localhost") }}
{{- end }}
{{- $endpoint = mergeOverwrite $endpoint $monitoring.podMonitor.endpoint }}
{{- $labels := dict "job" $job }}
{{- with $monitoring.podMonitor.milvusRelease }}
{{- $labels = merge $labels (dict "app_kubernetes_io_name" "milvus" "app_kubernetes_io_instance" .) }}
{{- end }}
{{- $relabelings := $endpoint.relabelings | default list }}
{{- range $label, $value := $labels }}
{{- $relabelings = append $relabelings (dict "action" "replace" "targetLabel" $label "replacement" $value) }}
{{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata: {{ toJson $forOperator }}
spec:
  selector:
    matchLabels:
      {{- include "roost.selector" . | nindent 6 }}
  podMetricsEndpoints: [{{ set $endpoint "relabelings" $relabelings | toJson }}]
{{- end }}

{{- if $monitoring.rules.enabled }}
{{- $group := .Files.Get "monitoring/alerts.yaml" | fromYaml | dig "groups" list | first }}
{{- /* Each release has its own copy of the rules, which must not fire for the others. */}}
{{- $own := printf "label_replace(vector(1), \"job\", %q, \"\", \"\")" ($monitoring.rules.job | default $job) }}
{{- $rules := list }}
{{- range $group.rules }}
{{- if not (has .alert $monitoring.rules.disabled) }}
{{- $link := .annotations.runbook_url | splitList "#" }}
{{- $page := $monitoring.rules.runbookUrl | default (first $link) }}
{{- $_ := set .annotations "runbook_url" (printf "%s#%s" $page (last $link)) }}
{{- $rules = append $rules (set . "expr" (printf "(%s)\nand on (job) %s" .expr $own)) }}
{{- end }}
{{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata: {{ toJson $forOperator }}
spec:
  groups:
    {{- set $group "rules" $rules | list | toYaml | nindent 4 }}
{{- end }}

{{- if $monitoring.dashboard.enabled }}
{{- $own := dict "name" (printf "%s-dashboard" $metadata.name) }}
---
apiVersion: v1
kind: ConfigMap
metadata: {{ merge $own (deepCopy $metadata) (dict "labels" $monitoring.dashboard.labels) | toJson }}
data:
  roost.json: {{ .Files.Get "monitoring/dashboard.json" | toJson }}
{{- end }}
