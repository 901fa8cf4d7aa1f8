{{- if and (include "roost.hasRollout" .) (not .Values.maintenance) }}
{{- $name := printf "%s-rollout" (include "roost.name" .) }}
{{- $selector := include "roost.rolloutSelector" . | fromYaml }}
{{- $pods := list }}
{{- range until (int .Values.replicas) }}{{ $pods = append $pods (printf "%s-%d" (include "roost.name" $) .) }}{{ end }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  {{- include "roost.metadata" . | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}
  {{- include "roost.metadata" . | nindent 2 }}
rules:
  - { apiGroups: [apps], resources: [statefulsets], resourceNames: [{{ include "roost.name" . }}], verbs: [get] }
  - { apiGroups: [""], resources: [pods], resourceNames: {{ toJson $pods }}, verbs: [get] }
  - { apiGroups: [""], resources: [pods/eviction], resourceNames: {{ toJson $pods }}, verbs: [create] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}
  {{- include "roost.metadata" . | nindent 2 }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }} }
subjects: [{ kind: ServiceAccount, name: {{ $name }}, namespace: {{ quote .Release.Namespace }} }]
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  {{- include "roost.metadata" . | nindent 2 }}
spec:
  # A rollout must wait for as long as a pod is down. This value turns the deadline off.
  progressDeadlineSeconds: 2147483647
  selector: { matchLabels: {{ toJson $selector }} }
  template:
    metadata:
      labels: {{ merge dict $selector .Values.podLabels | toJson }}
      annotations:
        # Each change gets a new pod, which is ready when the change is rolled out. So `helm --wait` waits for that.
        checksum/statefulset: {{ include (print .Template.BasePath "/statefulset.yaml") . | sha256sum | quote }}
        {{- with dig "rollout" "podAnnotations" dict .Values.AsMap }}{{ toYaml . | nindent 8 }}{{ end }}
    spec:
      serviceAccountName: {{ $name }}
      terminationGracePeriodSeconds: 1
      {{- include "roost.podSettings" . | nindent 6 }}
      containers:
        - name: rollout
          {{- include "roost.containerSettings" . | nindent 10 }}
          command: [roostctl, cluster, rollout, {{ include "roost.name" . }}, --done-file, /tmp/done]
          readinessProbe:
            exec: { command: [test, -e, /tmp/done] }
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 1
          resources: {{ dig "rollout" "resources" .Values.resources .Values.AsMap | toJson }}
          volumeMounts: [{ name: tmp, mountPath: /tmp }]
      volumes: [{ name: tmp, emptyDir: {} }]
{{- end }}
