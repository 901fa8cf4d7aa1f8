{{- if not .Values.existingSecret }}
{{- $present := lookup "v1" "Secret" .Release.Namespace (include "roost.name" .) }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "roost.name" . }}
  {{- include "roost.metadata" . | nindent 2 }}
  annotations:
    # The volumes outlive the release, and root's password is on them.
    helm.sh/resource-policy: keep
data:
  {{- range list "secret" "milvus-password" "root-password" }}
  {{ . }}: {{ dig "data" . (randAlphaNum 40 | b64enc) $present | quote }}
  {{- end }}
{{- end }}
