{{- define "roost.ownSettings" -}}
listen: { client: "[::]:19530", internal: "[::]:22125", peer: "[::]:23125", http: "[::]:9091" }
cluster:
  secret_file: /etc/roost-secrets/secret
  join:
    {{- range until (int .Values.replicas) }}
    - {{ include "roost.name" $ }}-{{ . }}.{{ include "roost.domain" $ }}:23125
    {{- end }}
milvus:
  password_file: /etc/roost-secrets/milvus-password
  {{- if include "roost.milvusConfigMap" . }}
  config_dir: /etc/roost-milvus
  {{- end }}
security:
  authorization_enabled: true
  default_root_password_file: /etc/roost-secrets/root-password
{{- if .Values.objectStorage.existingSecret }}
object_storage:
  access_key_id_file: /etc/roost-object-storage/accesskey
  secret_access_key_file: /etc/roost-object-storage/secretkey
{{- end }}
{{- if .Values.tls.existingSecret }}
tls:
  mode: {{ .Values.tls.mode }}
  certificate: /etc/roost-tls/tls.crt
  key: /etc/roost-tls/tls.key
  authority: /etc/roost-tls/ca.crt
{{- end }}
{{- end }}

{{/* roost.yaml. The user's settings win. */}}
{{- define "roost.config" -}}
{{ mergeOverwrite (include "roost.ownSettings" . | fromYaml) .Values.config | toYaml }}
{{- end }}

{{/* Takes the context and the name of a listener. Returns the URL scheme of that listener on the pod. */}}
{{- define "roost.scheme" -}}
{{- $config := include "roost.config" (first .) | fromYaml -}}
{{- $mode := dig "tls" (last .) "mode" (dig "tls" "mode" "off" $config) $config -}}
{{- eq (toString $mode) "require" | ternary "https" "http" -}}
{{- end }}

{{/*
Names cleartext for each listener that no value gives a mode. The peer listener has TLS with keys from the secret.
With Milvus' settings, `allow` offers their certificate if they have one. Older releases refuse that, and need no mode.
*/}}
{{- define "roost.cleartext" -}}
{{- $tls := (include "roost.config" . | fromYaml).tls | default dict }}
{{- if not (or (hasKey $tls "mode") (regexMatch `^v?0\.[1-5]\.` (toString .Values.image.tag))) }}
{{- $variables := list }}
{{- range .Values.extraEnv }}{{ $variables = append $variables .name }}{{ end }}
{{- range $listener := list "client" "internal" "http" }}
{{- $own := get $tls $listener | default dict }}
{{- $name := printf "ROOST_TLS_%s_MODE" (upper $listener) }}
{{- $isSet := or (hasKey $own "mode") $own.verify_clients $own.allowed_names (has $name $variables) }}
{{- $mayOffer := and (ne $listener "http") (or (include "roost.milvusConfigMap" $) $own.certificate $tls.certificate) }}
{{- if not (or $isSet (has "ROOST_TLS_MODE" $variables)) }}
- { name: {{ $name }}, value: {{ if $mayOffer }}allow{{ else }}"off"{{ end }} }
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{/* Environment variables, because older pods read the new ConfigMap if they restart during an upgrade. */}}
{{- define "roost.defaultBackups" -}}
{{- $given := .Values.config.backup | default dict | keys }}
{{- range .Values.extraEnv }}
{{- if hasPrefix "ROOST_BACKUP_" .name }}{{ $given = trimPrefix "ROOST_BACKUP_" .name | lower | append $given }}{{ end }}
{{- end }}
{{- if and .Values.defaultBackups (not (or (has "url" $given) (has "external" $given))) }}
- { name: ROOST_BACKUP_URL, value: store }
{{- if not (has "schedule" $given) }}
- { name: ROOST_BACKUP_SCHEDULE, value: 6h }
{{- end }}
{{- end }}
{{- end }}
