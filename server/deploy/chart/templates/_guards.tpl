{{/* Refuses values that would cost the quorum. `helm template` and `helm rollback` cannot look at the cluster. */}}
{{- define "leasehold.guards" }}
{{- $members := include "leasehold.members" . | int }}
{{- $losesData := ne (.Values.storage.kind | default "volume") "volume" }}
{{- if and .Values.storage.configured (not $losesData) }}
{{- fail "storage.kind cannot be `volume`, because `init --storage` has told the nodes that their data never returns" }}
{{- end }}
{{- if and $losesData (not .Values.storage.configured) }}
{{- fail (print "storage.kind " .Values.storage.kind " needs nodes that are configured for it: use the values of `leaseholdd init --storage`, or see `storage.configured` in the changelog") }}
{{- end }}
{{- if and $losesData (or (ne .Values.updateStrategy "OnDelete") (lt $members 3)) }}
{{- fail (print "storage.kind " .Values.storage.kind " needs at least three members, and updateStrategy OnDelete: a rolling update may empty a second pod while one is down") }}
{{- end }}
{{- $advice := "pass --reset-then-reuse-values, and kubernetes/values.yaml from the newest copy of the directory that `leaseholdd init` wrote" }}
{{- if and (not .Values.members) (lookup "v1" "PersistentVolumeClaim" .Release.Namespace "data-leasehold-3") }}
{{- fail (print "the cluster has more than three volumes, and `members` is not set; " $advice) }}
{{- end }}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace "leasehold" }}
{{- /* In maintenance, the pods have no arguments and are always ready. Otherwise only a member with a vote is. */}}
{{- $args := (first .spec.template.spec.containers).args | default list }}
{{- $pods := empty $args | ternary 0 (int .spec.replicas) }}
{{- range untilStep $members $pods 1 }}
{{- $name := printf "leasehold-%d" . }}
{{- range dig "status" "conditions" list (lookup "v1" "Pod" $.Release.Namespace $name) }}
{{- if and (eq .type "Ready") (eq .status "True") }}
{{- fail (printf "members: %d would remove %s, which is still a member; %s. After `leasehold member remove`, wait until the pod is not ready" $members $name $advice) }}
{{- end }}
{{- end }}
{{- end }}
{{- $mounts := (first .spec.template.spec.containers).volumeMounts | toJson }}
{{- if and $args (ne $losesData (contains (quote "/var/lib/leasehold/data") $mounts)) }}
{{- fail (print "storage.kind cannot change to or from `volume`, because the pods would not find their data; " $advice) }}
{{- end }}
{{- end }}
{{- end }}
