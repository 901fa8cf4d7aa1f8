{{- include "roost.checkScaling" . }}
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
  # Before any pod is ready, a new cluster needs all its pods running, and an existing cluster a majority.
  podManagementPolicy: Parallel
  minReadySeconds: 10
  updateStrategy:
    {{- if include "roost.hasRollout" . }}
    # Kubernetes' rolling update deletes a pod even while another is down. See rollout.yaml.
    type: OnDelete
    {{- else }}
    type: RollingUpdate
    # With an explicit partition, every deleted pod returns with the newest template. A restore relies on that.
    rollingUpdate: { partition: 0 }
    {{- end }}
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
      terminationGracePeriodSeconds: {{ .Values.maintenance | ternary 1 (.Values.terminationGracePeriodSeconds | default 600 | int) }}
      {{- include "roost.podSettings" . | nindent 6 }}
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
          {{- include "roost.containerSettings" . | nindent 10 }}
          {{- if .Values.maintenance }}
          command: [sleep, "2147483647"]
          {{- else }}
          # A pod keeps its first valid settings. Otherwise a crash would load the settings that stalled a rollout.
          command:
            - sh
            - -ec
            - |
              {{- $hasMilvus := include "roost.milvusConfigMap" . }}
              own='--config /tmp/settings/roost.yaml{{ if $hasMilvus }} --milvus-config /tmp/settings{{ end }}'
              if ! { test -s /tmp/settings/roost.yaml && roostd config check $own >/dev/null 2>&1; }; then
                rm -rf /tmp/settings && mkdir /tmp/settings
                {{- if $hasMilvus }}
                cp /etc/roost-milvus/* /tmp/settings || { echo 'milvus.configMap names no settings of Milvus' && exit 2; }
                {{- end }}
                cp /etc/roost/roost.yaml /tmp/settings
              fi
              exec roostd $own
          lifecycle:
            # Kubernetes is slow to notice that another pod is down. The final sleep lets this pod leave the Services.
            preStop:
              exec:
                command:
                  - sh
                  - -c
                  - |
                    while verdict=`roostctl cluster ok-to-stop`; test $? = 6; do
                      echo "$verdict" >>/proc/1/fd/2
                      sleep 2
                    done
                    sleep 5
          startupProbe:
            httpGet: { path: /livez, port: http, scheme: {{ $scheme }} }
            periodSeconds: 2
            failureThreshold: 150
            terminationGracePeriodSeconds: 60
          # Liveness does not require a quorum: restarts would only prolong an outage.
          livenessProbe:
            httpGet: { path: /livez, port: http, scheme: {{ $scheme }} }
            timeoutSeconds: 5
            failureThreshold: 6
            terminationGracePeriodSeconds: 60
          {{- end }}
          readinessProbe:
            httpGet: { path: /readyz, port: http, scheme: {{ $scheme }} }
            periodSeconds: 2
            timeoutSeconds: 3
            failureThreshold: 4
            # A drain evicts the next pod at once, so this pod must have followed the Raft log for a few seconds.
            successThreshold: 3
          env:
            - { name: ROOST_NODE_NAME, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
            - { name: ROOST_ADVERTISE_HOST, value: "$(ROOST_NODE_NAME).{{ include "roost.domain" . }}" }
            # Milvus cannot connect to a name while DNS is slow.
            - { name: ROOST_ADVERTISE_COORDINATOR_IP, valueFrom: { fieldRef: { fieldPath: status.podIP } } }
            # For roostctl under `kubectl exec`.
            - { name: ROOST_CLUSTER_SECRET_FILE, value: /etc/roost-secrets/secret }
            {{- if and .Values.tls.existingSecret (eq (include "roost.scheme" (list . "internal")) "https") }}
            - { name: ROOSTCTL_ENDPOINTS, value: "https://$(ROOST_ADVERTISE_HOST):22125" }
            - { name: ROOSTCTL_CACERT, value: /etc/roost-tls/ca.crt }
            {{- end }}
            {{- include "roost.cleartext" . | trim | nindent 12 }}
            {{- include "roost.defaultBackups" . | trim | nindent 12 }}
            {{- with .Values.extraEnv }}{{ toYaml . | nindent 12 }}{{ end }}
          ports:
            - { name: client, containerPort: 19530 }
            - { name: internal, containerPort: 22125 }
            - { name: peer, containerPort: 23125 }
            - { name: http, containerPort: 9091 }
          resources: {{ toJson .Values.resources }}
          # Mount whole directories, because Kubernetes does not update a file that is mounted with subPath.
          volumeMounts:
            - { name: data, mountPath: /var/lib/roost }
            - { name: tmp, mountPath: /tmp }
            - { name: config, mountPath: /etc/roost, readOnly: true }
            {{- if include "roost.milvusConfigMap" . }}
            - { name: settings-of-milvus, mountPath: /etc/roost-milvus, readOnly: true }
            {{- end }}
            {{- range $volume, $_ := $secrets }}
            - { name: {{ $volume }}, mountPath: /etc/roost-{{ $volume }}, readOnly: true }
            {{- end }}
            {{- with .Values.extraVolumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
      volumes:
        - { name: tmp, emptyDir: {} }
        - { name: config, configMap: { name: {{ include "roost.name" . }} } }
        {{- with include "roost.milvusConfigMap" . }}
        - name: settings-of-milvus
          configMap:
            name: {{ quote . }}
            # No ConfigMap has all of these keys. A node needs at least one of them to start.
            optional: true
            items:
              - { key: default.yaml, path: default.yaml }
              - { key: user.yaml, path: user.yaml }
              # A customConfigMap's milvus.yaml extends the shipped file, but would replace it under the same name.
              - { key: milvus.yaml, path: _test.yaml }
        {{- end }}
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
