{{- $repository := required "set image.repository to where you have pushed Roost's image" .Values.image.repository }}
{{- $scheme := include "roost.scheme" (list . "http") | upper }}
{{- $secrets := dict "secrets" (include "roost.secretName" .) }}
{{- with .Values.tls.existingSecret }}{{ $_ := set $secrets "tls" . }}{{ end }}
{{- with .Values.objectStorage.existingSecret }}{{ $_ := set $secrets "object-storage" . }}{{ end }}
{{- $ownPods := dict "matchLabels" (include "roost.selector" . | fromYaml) }}
{{- $apart := dict "labelSelector" $ownPods "topologyKey" .Values.antiAffinity.topologyKey }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "roost.name" . }}
  {{- include "roost.metadata" . | nindent 2 }}
spec:
  serviceName: {{ include "roost.name" . }}
  replicas: {{ .Values.replicas }}
  # A new cluster needs all its pods, and an old one a majority, before the first is ready.
  podManagementPolicy: Parallel
  minReadySeconds: 10
  updateStrategy:
    type: RollingUpdate
    # With an explicit partition, every deleted pod returns with the newest template. A restore relies on that.
    rollingUpdate: { partition: 0 }
  selector: {{ toJson $ownPods }}
  template:
    metadata:
      labels: {{ merge dict $ownPods.matchLabels .Values.podLabels | toJson }}
      annotations:
        checksum/config: {{ include "roost.config" . | sha256sum | quote }}
        {{- with .Values.podAnnotations }}{{ toYaml . | nindent 8 }}{{ end }}
    spec:
      serviceAccountName: {{ include "roost.name" . }}
      automountServiceAccountToken: false
      # The variables of the Service roost-client would look like settings.
      enableServiceLinks: false
      terminationGracePeriodSeconds: {{ .Values.maintenance | ternary 1 60 }}
      securityContext: {{ toJson .Values.podSecurityContext }}
      imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
      priorityClassName: {{ quote .Values.priorityClassName }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
      topologySpreadConstraints: {{ toJson .Values.topologySpreadConstraints }}
      affinity:
        podAntiAffinity:
          {{- if .Values.antiAffinity.required }}
          requiredDuringSchedulingIgnoredDuringExecution: [{{ toJson $apart }}]
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution: [{ weight: 100, podAffinityTerm: {{ toJson $apart }} }]
          {{- end }}
      containers:
        - name: roost
          image: "{{ $repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          {{- if .Values.maintenance }}
          command: [sleep, "2147483647"]
          {{- else }}
          command: [roostd, --config, /etc/roost/roost.yaml]
          startupProbe:
            httpGet: { path: /livez, port: http, scheme: {{ $scheme }} }
            periodSeconds: 2
            failureThreshold: 150
          # It asks for no majority: restarts would only prolong an outage.
          livenessProbe:
            httpGet: { path: /livez, port: http, scheme: {{ $scheme }} }
            timeoutSeconds: 5
            failureThreshold: 6
          {{- end }}
          readinessProbe:
            httpGet: { path: /readyz, port: http, scheme: {{ $scheme }} }
            periodSeconds: 3
            timeoutSeconds: 3
          env:
            - { name: ROOST_NODE_NAME, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
            - { name: ROOST_ADVERTISE_HOST, value: "$(ROOST_NODE_NAME).{{ include "roost.domain" . }}" }
            # For roostctl under `kubectl exec`.
            - { name: ROOST_CLUSTER_SECRET_FILE, value: /etc/roost-secrets/secret }
            {{- if and .Values.tls.existingSecret (eq (include "roost.scheme" (list . "internal")) "https") }}
            - { name: ROOSTCTL_ENDPOINTS, value: "https://$(ROOST_ADVERTISE_HOST):22125" }
            - { name: ROOSTCTL_CACERT, value: /etc/roost-tls/ca.crt }
            {{- end }}
            {{- with .Values.extraEnv }}{{ toYaml . | nindent 12 }}{{ end }}
          ports:
            - { name: client, containerPort: 19530 }
            - { name: internal, containerPort: 22125 }
            - { name: peer, containerPort: 23125 }
            - { name: http, containerPort: 9091 }
          resources: {{ toJson .Values.resources }}
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          # Whole folders, because Kubernetes does not renew a file that is mounted with subPath.
          volumeMounts:
            - { name: data, mountPath: /var/lib/roost }
            - { name: tmp, mountPath: /tmp }
            - { name: config, mountPath: /etc/roost, readOnly: true }
            {{- range $volume, $_ := $secrets }}
            - { name: {{ $volume }}, mountPath: /etc/roost-{{ $volume }}, readOnly: true }
            {{- end }}
            {{- with .Values.extraVolumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
      volumes:
        - { name: tmp, emptyDir: {} }
        - { name: config, configMap: { name: {{ include "roost.name" . }} } }
        {{- range $volume, $secret := $secrets }}
        - { name: {{ $volume }}, secret: { secretName: {{ quote $secret }}, defaultMode: 0440 } }
        {{- end }}
        {{- with .Values.extraVolumes }}{{ toYaml . | nindent 8 }}{{ end }}
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        resources: { requests: { storage: {{ quote .Values.persistence.size }} } }
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
