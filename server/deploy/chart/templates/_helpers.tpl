{{- define "leasehold.image" -}}
{{ .Values.image | default (print "leasehold:" .Chart.AppVersion) }}
{{- end }}

{{/* The number of pods. Without the value, _guards.tpl allows only a cluster of three. */}}
{{- define "leasehold.members" -}}
{{ .Values.members | default 3 }}
{{- end }}

{{/* The part of a pod's spec that all pods share. It passes the `restricted` Pod Security Standard. */}}
{{- define "leasehold.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
{{- range $key := list "imagePullSecrets" "nodeSelector" "tolerations" "priorityClassName" }}
{{- with get $.Values $key }}
{{ $key }}: {{ toJson . }}
{{- end }}
{{- end }}
securityContext:
  runAsNonRoot: true
  runAsUser: 7400
  runAsGroup: 7400
  fsGroup: 7400
  fsGroupChangePolicy: OnRootMismatch
  {{- with .Values.seccompProfile }}
  seccompProfile: { type: Localhost, localhostProfile: {{ quote . }} }
  {{- else }}
  seccompProfile: { type: RuntimeDefault }
  {{- end }}
{{- end }}

{{/* The same for a container. */}}
{{- define "leasehold.container" -}}
image: {{ include "leasehold.image" . }}
securityContext:
  allowPrivilegeEscalation: false
  capabilities: { drop: [ALL] }
  readOnlyRootFilesystem: true
{{- end }}

{{/* The volume with the files of a Secret. */}}
{{- define "leasehold.files" -}}
volumes:
  - name: files
    # 0440. Leasehold refuses keys that everybody can read.
    secret: { secretName: {{ . }}, defaultMode: 288 }
{{- end }}
